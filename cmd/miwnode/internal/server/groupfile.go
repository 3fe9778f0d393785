package server

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/fsm"
)

// groupFile is a parsed --group file: a group whose workloads are commands.
type groupFile struct {
	path      string
	name      string
	assigner  string
	rebalance string
	maxMoves  int
	capacity  float64
	workloads []groupWorkload
}

// groupWorkload is a command that runs on one of the nodes that declare it.
type groupWorkload struct {
	key         string
	displayName string
	weight      float64
	labels      map[string]string
	argv        []string
}

// readGroupFile parses a file strictly. It reports all errors at once, with line numbers.
func readGroupFile(path string) (groupFile, error) {
	g := groupFile{path: path}
	root, err := readYAML(path)
	if err != nil {
		return g, err
	}
	r := &groupReader{path: path}
	if root == nil {
		return g, fmt.Errorf("%s is empty: it must define a group and its workloads", path)
	}
	r.read(root, &g)
	return g, errors.Join(r.errs...)
}

// groupReader parses a group file and collects its errors.
type groupReader struct {
	path string
	errs []error
}

func (r *groupReader) errorf(n *yaml.Node, format string, args ...any) {
	r.errs = append(r.errs, fmt.Errorf("%s line %d: %w", r.path, n.Line, fmt.Errorf(format, args...)))
}

// fields calls the function in set for each key of the map n. Unknown and duplicate keys
// are errors.
func (r *groupReader) fields(n *yaml.Node, what string, set map[string]func(*yaml.Node)) (given map[string]bool) {
	given = map[string]bool{}
	n = resolveAlias(n)
	if n.Kind != yaml.MappingNode {
		r.errorf(n, "%s must be a map", what)
		return given
	}
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, value := n.Content[i], resolveAlias(n.Content[i+1])
		f, known := set[key.Value]
		switch {
		case !known:
			r.errorf(key, "%s has an unknown key %q; valid keys are %s", what, key.Value, strings.Join(sortedNames(set), ", "))
		case given[key.Value]:
			r.errorf(key, "%s sets %q twice", what, key.Value)
		default:
			given[key.Value] = true
			f(value)
		}
	}
	return given
}

func sortedNames[V any](m map[string]V) []string {
	names := make([]string, 0, len(m))
	for name := range m {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

func resolveAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

func (r *groupReader) text(name string, into *string) func(*yaml.Node) {
	return func(n *yaml.Node) {
		if n.Kind != yaml.ScalarNode || n.Tag == "!!null" {
			r.errorf(n, "%s must be a string", name)
			return
		}
		*into = n.Value
	}
}

func (r *groupReader) number(name string, into *float64) func(*yaml.Node) {
	return func(n *yaml.Node) {
		x, err := strconv.ParseFloat(n.Value, 64)
		if n.Kind != yaml.ScalarNode || err != nil || !(x > 0) || math.IsInf(x, 0) {
			r.errorf(n, "%s is %q: it must be a positive number", name, n.Value)
			return
		}
		*into = x
	}
}

func (r *groupReader) oneOf(name string, into *string, allowed ...string) func(*yaml.Node) {
	return func(n *yaml.Node) {
		if !slices.Contains(allowed, n.Value) {
			r.errorf(n, "%s is %q: it must be %s or %s", name, n.Value, strings.Join(allowed[:len(allowed)-1], ", "), allowed[len(allowed)-1])
			return
		}
		*into = n.Value
	}
}

func (r *groupReader) read(n *yaml.Node, g *groupFile) {
	given := r.fields(n, "the file", map[string]func(*yaml.Node){
		"group": func(n *yaml.Node) {
			r.text("group", &g.name)(n)
			if err := fsm.Check(&fsm.PutGroup{Group: g.name}, fsm.Version); err != nil && n.Kind == yaml.ScalarNode {
				r.errorf(n, "%s", errorMessage(err))
			}
		},
		"assigner":  r.oneOf("assigner", &g.assigner, "sticky", "balanced", "primary"),
		"rebalance": r.oneOf("rebalance", &g.rebalance, "immediate", "graceful"),
		"max_moves": func(n *yaml.Node) {
			moves, err := strconv.Atoi(n.Value)
			if err != nil || moves < 1 || moves > fsm.MaxWorkloads {
				r.errorf(n, "max_moves is %q: it must be an integer from 1 to %d", n.Value, fsm.MaxWorkloads)
			}
			g.maxMoves = moves
		},
		"capacity":  r.number("capacity", &g.capacity),
		"workloads": func(n *yaml.Node) { r.workloads(n, g) },
	})
	for _, name := range []string{"group", "workloads"} {
		if !given[name] && n.Kind == yaml.MappingNode {
			r.errorf(n, "%s is missing", name)
		}
	}
}

func (r *groupReader) workloads(n *yaml.Node, g *groupFile) {
	if n.Kind != yaml.SequenceNode || len(n.Content) == 0 {
		r.errorf(n, "workloads must be a non-empty list")
		return
	}
	if len(n.Content) > fsm.MaxWorkloads {
		r.errorf(n, "workloads has %d entries, but a group can have at most %d", len(n.Content), fsm.MaxWorkloads)
		return
	}
	lines := map[string]int{}
	for _, item := range n.Content {
		item = resolveAlias(item)
		w := r.workload(item)
		if first, twice := lines[w.key]; twice && w.key != "" {
			r.errorf(item, "key %q is already used on line %d", w.key, first)
			continue
		}
		lines[w.key] = item.Line
		g.workloads = append(g.workloads, w)
	}
}

func (r *groupReader) workload(n *yaml.Node) (w groupWorkload) {
	w.weight = 1
	errsBefore := len(r.errs)
	given := r.fields(n, "a workload", map[string]func(*yaml.Node){
		"key":          r.text("key", &w.key),
		"display_name": r.text("display_name", &w.displayName),
		"weight":       r.number("weight", &w.weight),
		"labels":       func(n *yaml.Node) { w.labels = r.labels(n) },
		"run":          func(n *yaml.Node) { w.argv = r.command(n) },
	})
	if n.Kind != yaml.MappingNode {
		return w
	}
	for _, name := range []string{"key", "run"} {
		if !given[name] {
			r.errorf(n, "a workload has no %s", name)
		}
	}
	if given["key"] && len(r.errs) == errsBefore {
		// Leave the remaining validation to fsm.
		if _, _, err := fsm.NewCatalog([]fsm.Spec{w.spec()}); err != nil {
			r.errorf(n, "%s", errorMessage(err))
		}
	}
	return w
}

func (w groupWorkload) spec() fsm.Spec {
	s := fsm.Spec{Key: w.key, DisplayName: w.displayName, Weight: w.weight}
	for _, k := range sortedNames(w.labels) {
		s.Labels = append(s.Labels, fsm.Label{Key: k, Value: w.labels[k]})
	}
	return s
}

func (r *groupReader) labels(n *yaml.Node) map[string]string {
	labels := map[string]string{}
	if n.Kind != yaml.MappingNode {
		r.errorf(n, "labels must be a map of strings")
		return labels
	}
	if count := len(n.Content) / 2; count > fsm.MaxLabels {
		r.errorf(n, "labels has %d entries, but at most %d are allowed", count, fsm.MaxLabels)
		return labels
	}
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, value := n.Content[i], resolveAlias(n.Content[i+1])
		if _, twice := labels[key.Value]; twice {
			r.errorf(key, "labels sets %q twice", key.Value)
		}
		var text string
		r.text("label "+key.Value, &text)(value)
		labels[key.Value] = text
	}
	return labels
}

// command parses a list of arguments, or a line that is split as in a POSIX shell.
func (r *groupReader) command(n *yaml.Node) (argv []string) {
	switch n.Kind {
	case yaml.ScalarNode:
		var err error
		if argv, err = cmdutil.SplitWords(n.Value); err != nil {
			r.errorf(n, "run: %w", err)
			return argv
		}
	case yaml.SequenceNode:
		for _, word := range n.Content {
			var text string
			r.text("each element of run", &text)(resolveAlias(word))
			argv = append(argv, text)
		}
	default:
		r.errorf(n, "run must be a list of arguments or a command line")
		return argv
	}
	if len(argv) == 0 || argv[0] == "" {
		r.errorf(n, "run has no command")
	}
	return argv
}

// errorMessage returns the message of err without its error code.
func errorMessage(err error) string {
	if e, ok := errors.AsType[*fsm.Error](err); ok {
		return e.Message
	}
	return err.Error()
}

// groups reads the files of --group.
func (b *builder) groups() []groupFile {
	var all []groupFile
	paths := map[string]string{}
	for _, path := range b.settings["group"].values {
		g, err := readGroupFile(path)
		for _, e := range cmdutil.Flatten(err) {
			if e != nil {
				b.errorf("group", "%w", e)
			}
		}
		if first, twice := paths[g.name]; twice && g.name != "" {
			b.errorf("group", "defines the group %q in both %s and %s", g.name, first, path)
		}
		paths[g.name] = path
		all = append(all, g)
	}
	return all
}
