package api

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/internal/wire"
)

type openAPIDoc struct {
	Paths      map[string]map[string]yaml.Node `yaml:"paths"`
	Components struct {
		Parameters map[string]openAPIParameter `yaml:"parameters"`
		Schemas    map[string]openAPISchema    `yaml:"schemas"`
	} `yaml:"components"`
}

type openAPIParameter struct {
	Ref  string `yaml:"$ref"`
	Name string `yaml:"name"`
	In   string `yaml:"in"`
}

type openAPISchema struct {
	Ref        string                   `yaml:"$ref"`
	Format     string                   `yaml:"format"`
	Enum       []string                 `yaml:"enum"`
	Properties map[string]openAPISchema `yaml:"properties"`
	Items      yaml.Node                `yaml:"items"`
	Values     yaml.Node                `yaml:"additionalProperties"` // a schema or a boolean
}

// lacksInt64 reports whether typ is or contains a 64-bit integer that s does not declare as
// one. Generated clients would decode it into 32 bits.
func (doc openAPIDoc) lacksInt64(s openAPISchema, typ reflect.Type) bool {
	if s.Ref != "" {
		s = doc.Components.Schemas[strings.TrimPrefix(s.Ref, "#/components/schemas/")]
	}
	switch typ.Kind() {
	case reflect.Pointer:
		return doc.lacksInt64(s, typ.Elem())
	case reflect.Slice, reflect.Map:
		var element openAPISchema // stays empty if s describes no elements
		_, _ = s.Items.Decode(&element), s.Values.Decode(&element)
		return doc.lacksInt64(element, typ.Elem())
	case reflect.Int64, reflect.Uint64:
		return typ != reflect.TypeFor[wire.Duration]() && s.Format != "int64"
	}
	return false
}

func readOpenAPI(t *testing.T) openAPIDoc {
	t.Helper()
	var doc openAPIDoc
	if err := yaml.Unmarshal(OpenAPI(), &doc); err != nil {
		t.Fatal(err)
	}
	return doc
}

// The description has exactly the routes, parameters and roles that are served.
func TestOpenAPI_Routes(t *testing.T) {
	doc := readOpenAPI(t)
	described, roles := map[string][]string{}, map[string][]string{}
	for path, item := range doc.Paths {
		for method, node := range item {
			if method == "parameters" {
				continue
			}
			var op struct {
				Parameters []openAPIParameter `yaml:"parameters"`
				Responses  map[string]any     `yaml:"responses"`
				Roles      []string           `yaml:"x-roles"`
			}
			if err := node.Decode(&op); err != nil {
				t.Fatalf("%s %s: %v", method, path, err)
			}
			if op.Responses["default"] == nil {
				t.Errorf("%s %s: describes no refusal", method, path)
			}
			query := []string{}
			for _, p := range op.Parameters {
				if name, ok := strings.CutPrefix(p.Ref, "#/components/parameters/"); ok {
					if p, ok = doc.Components.Parameters[name]; !ok {
						t.Errorf("%s %s: no parameter %s", method, path, name)
					}
				}
				if p.In == "query" {
					query = append(query, p.Name)
				}
			}
			slices.Sort(query)
			described[strings.ToUpper(method)+" "+path] = query
			roles[strings.ToUpper(method)+" "+path] = op.Roles
		}
	}
	served := map[string][]string{}
	for _, rt := range routes {
		served[rt.method+" "+rt.path] = slices.Sorted(maps.Keys(rt.parameters()))
		want := rt.allowed()
		if rt.public {
			want = append(want, "none")
		}
		if got := roles[rt.method+" "+rt.path]; !slices.Equal(got, want) {
			t.Errorf("%s %s: x-roles is %v, served to %v", rt.method, rt.path, got, want)
		}
	}
	for _, call := range slices.Sorted(maps.Keys(served)) {
		if got, want := described[call], served[call]; !slices.Equal(got, want) {
			t.Errorf("%s: described with %v, served with %v", call, got, want)
		}
		delete(described, call)
	}
	for call := range described {
		t.Errorf("%s is described and not served", call)
	}
}

// The schemas have exactly the fields of the wire types.
func TestOpenAPI_Fields(t *testing.T) {
	doc := readOpenAPI(t)
	types := map[string]reflect.Type{}
	for _, v := range []any{
		errorResponse{},
		wire.ErrorBody{},
		wire.Health{},
		wire.Status{},
		wire.Quorum{},
		wire.Recovery{},
		wire.AttentionItem{},
		wire.Members{},
		wire.Member{},
		wire.Instances{},
		wire.Instance{},
		wire.Mark{},
		wire.MarkRequest{},
		wire.Accepted{},
		wire.OpenSessionRequest{},
		wire.Session{},
		wire.KeptAlive{},
		wire.KeptLease{},
		wire.Leases{},
		wire.Lease{},
		wire.Holder{},
		wire.AcquireRequest{},
		wire.Acquired{},
		wire.ReleaseRequest{},
		wire.StuckRequest{},
		wire.TransferRequest{},
		wire.RevokeRequest{},
		wire.CheckpointRequest{},
		wire.Checkpoints{},
		wire.Checkpoint{},
		wire.StepDownRequest{},
		wire.Groups{},
		wire.Group{},
		wire.GroupMember{},
		wire.GroupWorkload{},
		wire.Pin{},
		wire.Failure{},
		wire.Stuck{},
		wire.LastOwner{},
		wire.PutGroupRequest{},
		wire.WorkloadRequest{},
		wire.GroupPut{},
		wire.DeleteGroupRequest{},
		wire.JoinRequest{},
		wire.Joined{},
		wire.LeaveRequest{},
		wire.LoadsRequest{},
		wire.LoadSample{},
		wire.LoadsSampled{},
		wire.SteerRequest{},
		wire.MoveRequest{},
		wire.PauseRequest{},
		wire.PausedSingleton{},
		wire.Why{},
		wire.Judgement{},
		wire.PlanRequest{},
		wire.Plan{},
		wire.PlannedLoad{},
		wire.PlannedMove{},
		wire.CreateWorkerRequest{},
		wire.WorkerRequest{},
		wire.WorkerTagsRequest{},
		wire.WorkerChanged{},
		wire.Workers{},
		wire.WorkerLogs{},
		wire.Worker{},
		wire.WorkerSource{},
		wire.WorkerError{},
		wire.WorkerFailing{},
		wire.Artifact{},
		wire.Schedules{},
		wire.Schedule{},
		wire.ScheduleRequest{},
		wire.RecordJobRequest{},
		wire.JobRecorded{},
		wire.Jobs{},
		wire.Job{},
		wire.JobRun{},
		wire.History{},
		wire.HistoryEntry{},
		wire.RecentEvents{},
		wire.Event{},
		wire.Resync{},
	} {
		name := reflect.TypeOf(v).Name()
		if name == "errorResponse" {
			name = "Error"
		}
		types[name] = reflect.TypeOf(v)
	}
	types["ReloadWorkerRequest"] = reflect.TypeFor[wire.ChangeWorkerRequest]()
	types["LogLine"] = reflect.TypeOf(wire.WorkerLogs{}.Lines).Elem()
	types["Access"] = reflect.TypeFor[accessResponse]()
	types["BatchRequest"] = reflect.TypeFor[batchRequest]()
	types["BatchItem"] = reflect.TypeFor[batchItem]()
	types["BatchKeepAlive"] = reflect.TypeFor[batchKeepAlive]()
	types["BatchResponse"] = reflect.TypeFor[batchResponse]()
	types["SessionChange"] = reflect.TypeFor[watchResponse]()
	types["BatchResult"] = reflect.TypeFor[batchResult]()
	types["ErrorReason"] = reflect.TypeFor[errdetail.Detail]()
	for name, schema := range doc.Components.Schemas {
		typ, ok := types[name]
		if !ok {
			if len(schema.Properties) > 0 {
				t.Errorf("schema %s: no type of that name travels", name)
			}
			continue
		}
		parts := []reflect.Type{typ}
		switch name {
		case "Status":
			parts = append(parts, reflect.TypeFor[statusResponse](), reflect.TypeFor[wire.Attention]())
		case "Quorum":
			parts = append(parts, reflect.TypeFor[quorumResponse]())
		}
		fields := map[string]reflect.Type{}
		for _, part := range parts {
			for field := range part.Fields() {
				if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); name != "" && name != "-" {
					fields[name] = field.Type
				}
			}
		}
		got, want := slices.Sorted(maps.Keys(schema.Properties)), slices.Sorted(maps.Keys(fields))
		if !slices.Equal(got, want) {
			t.Errorf("schema %s: describes %v, the type has %v", name, got, want)
		}
		for field, typ := range fields {
			if doc.lacksInt64(schema.Properties[field], typ) {
				t.Errorf("schema %s: %s has 64 bits and needs format: int64", name, field)
			}
			collection := typ.Kind() == reflect.Map || typ.Kind() == reflect.Slice && typ.Elem().Kind() != reflect.Uint8
			if _, limited := maxElements[field]; collection && !limited && strings.HasSuffix(name, "Request") {
				t.Errorf("schema %s: %s needs an entry in maxElements", name, field)
			}
		}
		delete(types, name)
	}
	for name := range types {
		t.Errorf("type %s travels and is not described", name)
	}
}

// Every code has a status, and is described.
func TestOpenAPI_Codes(t *testing.T) {
	described := readOpenAPI(t).Components.Schemas["ErrorBody"].Properties["code"].Enum
	var known []string
	for code := fsm.CodeInvalidArgument; !strings.HasPrefix(code.String(), "code_"); code++ {
		known = append(known, code.String())
		if _, ok := statuses[code.String()]; !ok {
			t.Errorf("code %v has no HTTP status", code)
		}
	}
	slices.Sort(known)
	if !slices.Equal(described, known) {
		t.Errorf("described %v, known %v", described, known)
	}
}

// The mapping of codes to HTTP statuses is a public contract.
func TestStatuses(t *testing.T) {
	want := map[string]int{
		"invalid_argument": 400, "unauthenticated": 401, "permission_denied": 403, "not_found": 404, "wait_timeout": 408,
		"lease_held": 409, "stale_token": 409, "draining": 409, "already_exists": 409, "wrong_state": 409,
		"session_expired": 410, "etag_mismatch": 412, "overloaded": 429,
		"no_quorum": 503, "not_ready": 503, "closing": 503, "uncertain": 504, "internal": 500,
	}
	if fmt.Sprint(statuses) != fmt.Sprint(want) {
		t.Errorf("got %v, want %v", statuses, want)
	}
}
