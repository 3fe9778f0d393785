package deploy

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
)

// schemaNames maps the dashboard's interfaces to their schemas, where the names differ. An interface
// without a schema only holds fields that others inherit.
var schemaNames = map[string]string{
	"Events": "RecentEvents", "Grant": "HistoryEntry", "Move": "PlannedMove", "Run": "JobRun", "Workload": "GroupWorkload",
	"Code": "WorkerSource", "Owner": "Holder", "Page": "",
}

// uiOnlyField comes from "miwnode ui", and never from a node.
const uiOnlyField = "Access.sign_in"

// Each field that the dashboard declares must be in the description of the API.
func TestDashboardTypesMatchOpenAPI(t *testing.T) {
	schemas := loadOpenAPI(t).Components.Schemas
	source := read(t, "../internal/dashboard/api.d.ts")
	interfaces := declaredFields(source)
	if want := strings.Count(source, "interface "); len(interfaces) != want {
		t.Fatalf("parsed %d of %d interfaces", len(interfaces), want)
	}
	for _, name := range slices.Sorted(maps.Keys(interfaces)) {
		schemaName, renamed := schemaNames[name]
		if !renamed {
			schemaName = name
		}
		if schemaName == "" {
			continue
		}
		schema := schemas[schemaName]
		if schema == nil {
			t.Errorf("openapi.yaml has no schema %s; add interface %s to schemaNames", schemaName, name)
			continue
		}
		for _, path := range interfaces[name] {
			field := name + "." + strings.Join(path, ".")
			if field != uiOnlyField && !hasProperty(schema.Value, path) {
				t.Errorf("api.d.ts declares %s, which schema %s lacks", field, schemaName)
			}
		}
	}
}

// declaredFields returns the paths of each interface's fields, including inherited and nested ones.
func declaredFields(source string) map[string][][]string {
	fields := map[string][][]string{}
	var name, field string
	var parents []string
	tokens := regexp.MustCompile(`interface (\w+)(?: extends (\w+))? \{|(\w+)\??:|[{}]`)
	for _, m := range tokens.FindAllStringSubmatch(source, -1) {
		switch {
		case m[1] != "":
			name, fields[m[1]] = m[1], slices.Clone(fields[m[2]])
		case m[3] != "":
			field = m[3]
			fields[name] = append(fields[name], append(slices.Clone(parents), field))
		case m[0] == "{" && name != "":
			parents = append(parents, field)
		case len(parents) > 0:
			parents = parents[:len(parents)-1]
		}
	}
	return fields
}

func hasProperty(schema *openapi3.Schema, path []string) bool {
	if len(path) == 0 {
		return true
	}
	if schema.Items != nil {
		schema = schema.Items.Value
	}
	property := schema.Properties[path[0]]
	return property != nil && hasProperty(property.Value, path[1:])
}
