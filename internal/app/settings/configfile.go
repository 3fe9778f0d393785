package settings

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/internal/config/userfile"
	"github.com/miwnode/miwnode/internal/config/yamlfile"
	"github.com/miwnode/miwnode/node"
)

// readConfigFile reads a file whose keys are flag names. A repeatable setting is a list or,
// for label and singleton, a map. Several documents are read as one.
func readConfigFile(path string) (_ map[string][]string, blank bool, _ error) {
	text, err := userfile.Read(path)
	if err != nil {
		return nil, false, fmt.Errorf("--config: %w", err)
	}
	if userfile.IsBlank(text) {
		return nil, true, nil
	}
	docs, err := yamlfile.Parse(path, text)
	if err != nil {
		return nil, false, fmt.Errorf("--config: %w", err)
	}
	var errs Summary
	errorf := func(n *yaml.Node, format string, args ...any) { errs.AddAt("--config: "+path, n.Line, format, args...) }
	values, lines := map[string][]string{}, map[string]int{}
	for _, doc := range docs {
		if doc.Kind != yaml.MappingNode {
			errorf(doc, "it must be a map of settings")
			continue
		}
		for key, value := range yamlfile.Entries(doc) {
			at := slices.IndexFunc(All, func(s Setting) bool { return s.Name == key.Value })
			if at < 0 {
				errorf(key, "unknown setting %.60q%s%s", key.Value, suggestSetting(key.Value), yamlfile.AnchorHint(value))
				continue
			}
			if first, twice := lines[key.Value]; twice {
				errorf(key, "%q is set twice, first on line %d", key.Value, first)
				continue
			}
			lines[key.Value] = key.Line
			if vs, err := All[at].yamlValues(value); err != nil {
				errorf(value, key.Value+" %w", err)
			} else {
				values[key.Value] = vs
			}
		}
	}
	return values, false, errors.Join(errs.List...)
}

// blankFile is the key in Values for the path of a config file that is blank. It is not a setting.
const blankFile = "blank config file"

// checkBlankFile refuses to create a cluster of one from a blank config file. The file may have lost
// the data directory and the peers of a member, whose work would then run in two clusters.
func (b *Builder) checkBlankFile(c node.Config) {
	path := b.text(blankFile)
	alone := len(c.Join) == 0 && c.BootstrapExpect <= 1
	if path != "" && alone && !hasCluster(c.DataDir) {
		b.Errs.Add(fmt.Errorf("--config: %s is empty, so this node would bootstrap a new cluster of one: restore the file, or write {} in it to run alone", path))
	}
}

// yamlBooleans are the booleans of YAML 1.1 that strconv.ParseBool does not know.
var yamlBooleans = map[string]string{"yes": "true", "on": "true", "no": "false", "off": "false"}

func (s Setting) yamlValues(n *yaml.Node) (values []string, err error) {
	many := s.Kind == KindList || s.Kind == KindLines
	switch {
	case yamlfile.IsNull(n):
		return nil, nil
	case n.Kind == yaml.ScalarNode:
		if value, ok := yamlBooleans[strings.ToLower(n.Value)]; ok && s.Kind == KindBool {
			return []string{value}, nil
		}
		return []string{n.Value}, nil
	case n.Kind == yaml.SequenceNode && many:
		for _, c := range n.Content {
			if c.Kind != yaml.ScalarNode {
				return nil, errors.New("must be a list of strings")
			}
			values = append(values, c.Value)
		}
		return values, nil
	case n.Kind == yaml.MappingNode && (s.Name == "label" || s.Name == "singleton" || many && len(n.Content) == 0):
		for key, value := range yamlfile.Entries(n) {
			if value.Kind != yaml.ScalarNode {
				return nil, errors.New("must be a map of strings")
			}
			if strings.Contains(key.Value, "=") {
				return nil, fmt.Errorf("has the key %.60q: a key must not contain =", key.Value)
			}
			values = append(values, key.Value+"="+value.Value)
		}
		return values, nil
	case many:
		return nil, errors.New("must be a list")
	}
	return nil, errors.New("must be a single value")
}

// suggestSetting returns a suggestion to append to the error for an unknown setting.
func suggestSetting(name string) string {
	plain := strings.ToLower(strings.NewReplacer("_", "-", " ", "-").Replace(name))
	if plain == "secret" {
		return `, use "secret-file" or ` + SecretVariable
	}
	for _, s := range All {
		if s.Name == plain || strings.ReplaceAll(s.Name, "-", "") == strings.ReplaceAll(plain, "-", "") {
			return fmt.Sprintf(", did you mean %q?", s.Name)
		}
	}
	return ""
}
