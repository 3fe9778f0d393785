package server

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/config/yamlfile"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
)

// groupFile is one document of a --group file: a group whose workloads are commands.
type groupFile struct {
	path      string
	name      string
	assigner  string
	rebalance string
	maxMoves  int
	capacity  float64
	loadCPU   bool
	workloads []groupWorkload

	stallTimeout *time.Duration // nil means that of the node
}

// groupWorkload is a command that runs on one of the nodes that declare it.
type groupWorkload struct {
	key         string
	displayName string
	weight      float64
	labels      map[string]string
	argv        []string

	stallTimeout *time.Duration // nil means that of the group
}

// groupReader parses a group file strictly. It reports all errors at once, with line numbers.
type groupReader struct {
	path     string
	errs     settings.Summary
	notes    settings.Summary
	defined  map[string]string // where each group is, in this file or an earlier one
	commands map[string]commandLine
	words    int // in those commands
}

// maxWords bounds the memory for the command lines of one file.
const maxWords = 1_000_000

// commandLine is a parsed run line. Workloads that have the same line share it.
type commandLine struct {
	argv []string
	note string
	err  error
}

// groups returns the groups of the file, one for each document.
func (r *groupReader) groups() (all []groupFile, err error) {
	docs, err := yamlfile.Read(r.path)
	if err != nil {
		return nil, err
	}
	if len(docs) == 0 {
		return nil, fmt.Errorf("%s is empty: it must define a group and its workloads", r.path)
	}
	if len(docs) > fsm.MaxGroups {
		return nil, fmt.Errorf("%s has %d documents, but a cluster can have at most %d groups", r.path, len(docs), fsm.MaxGroups)
	}
	for _, doc := range docs {
		g := groupFile{path: r.path}
		r.read(doc, &g)
		place := fmt.Sprintf("%s line %d", r.path, doc.Line)
		if first, twice := r.defined[g.name]; twice && g.name != "" {
			r.errs.Addf("twice", "defines the group %q in both %s and %s", g.name, first, place)
		}
		r.defined[g.name] = place
		all = append(all, g)
	}
	return all, errors.Join(r.errs.List...)
}

func (r *groupReader) errorf(n *yaml.Node, format string, args ...any) {
	r.errs.AddAt(r.path, n.Line, format, args...)
}

var requiredKeys = []string{"group", "workloads", "key", "run"}

// fields calls the function in set for each key of the map n. Unknown and duplicate keys
// are errors.
func (r *groupReader) fields(n *yaml.Node, what string, set map[string]func(*yaml.Node)) (given map[string]bool) {
	given = map[string]bool{}
	if n.Kind != yaml.MappingNode {
		hint := ""
		if strings.HasPrefix(n.Value, "//") {
			hint = "; a comment starts with #, not //"
		}
		r.errorf(n, what+" must be a map%s", hint)
		return given
	}
	valid := sync.OnceValue(func() string { return strings.Join(slices.Sorted(maps.Keys(set)), ", ") })
	for key, value := range yamlfile.Entries(n) {
		f, known := set[key.Value]
		switch {
		case !known:
			r.errorf(key, what+" has an unknown key %.60q; valid keys are %s%s", key.Value, valid(), yamlfile.AnchorHint(value))
		case given[key.Value]:
			r.errorf(key, what+" sets %q twice", key.Value)
		default:
			given[key.Value] = true
			// A generator writes null for an unset field. A blank is more likely a mistake.
			if unset := yamlfile.IsNull(value) && value.Value != ""; !unset || slices.Contains(requiredKeys, key.Value) {
				f(value)
			}
		}
	}
	return given
}

func (r *groupReader) text(name string, into *string) func(*yaml.Node) {
	return func(n *yaml.Node) {
		switch {
		case yamlfile.IsNull(n):
			r.errorf(n, "%s must be a string: write %q in quotes if that is the text", name, n.Value)
		case n.Kind != yaml.ScalarNode:
			r.errorf(n, "%s must be a string", name)
		default:
			*into = n.Value
		}
	}
}

func (r *groupReader) number(name string, into *float64) func(*yaml.Node) {
	return func(n *yaml.Node) {
		x, err := strconv.ParseFloat(n.Value, 64)
		if n.Kind != yaml.ScalarNode || err != nil || !(x > 0) || math.IsInf(x, 0) {
			r.errorf(n, name+" is %.60q: it must be a positive number", n.Value)
			return
		}
		*into = x
	}
}

func (r *groupReader) stallTimeout(n *yaml.Node) *time.Duration {
	d, err := parseStallTimeout(n.Value)
	if err != nil {
		r.errorf(n, "stall_timeout is %.60q: %w", n.Value, err)
	}
	return &d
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
			if err := fsm.Check(&fsm.PutGroup{Group: g.name}, fsm.Version); err != nil && n.Kind == yaml.ScalarNode && !yamlfile.IsNull(n) {
				r.errorf(n, "%s", errdetail.Message(err))
			}
		},
		"assigner":  r.oneOf("assigner", &g.assigner, "sticky", "balanced", "primary"),
		"rebalance": r.oneOf("rebalance", &g.rebalance, "immediate", "graceful"),
		"max_moves": func(n *yaml.Node) {
			moves, err := strconv.ParseFloat(n.Value, 64) // JSON does not tell 3 from 3.0
			if err != nil || moves != math.Trunc(moves) || moves < 1 || moves > fsm.MaxWorkloads {
				r.errorf(n, "max_moves is %q: it must be an integer from 1 to %d", n.Value, fsm.MaxWorkloads)
			}
			g.maxMoves = int(moves)
		},
		"load": func(n *yaml.Node) {
			if g.loadCPU = n.Value == "cpu"; !g.loadCPU {
				r.errorf(n, "load is %.60q: it must be cpu, or be left out to balance by weight", n.Value)
			}
		},
		"capacity":      r.number("capacity", &g.capacity),
		"stall_timeout": func(n *yaml.Node) { g.stallTimeout = r.stallTimeout(n) },
		"workloads":     func(n *yaml.Node) { r.workloads(n, g) },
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
	errsBefore := r.errs.Total
	given := r.fields(n, "a workload", map[string]func(*yaml.Node){
		"key":           r.text("key", &w.key),
		"display_name":  r.text("display_name", &w.displayName),
		"weight":        r.number("weight", &w.weight),
		"labels":        func(n *yaml.Node) { w.labels = r.labels(n) },
		"stall_timeout": func(n *yaml.Node) { w.stallTimeout = r.stallTimeout(n) },
		"run":           func(n *yaml.Node) { w.argv = r.command(n) },
	})
	if n.Kind != yaml.MappingNode {
		return w
	}
	for _, name := range []string{"key", "run"} {
		if !given[name] {
			r.errorf(n, "a workload has no "+name)
		}
	}
	if given["key"] && r.errs.Total == errsBefore {
		// Leave the remaining validation to fsm.
		if _, _, err := fsm.NewCatalog([]fsm.Spec{w.spec()}); err != nil {
			r.errorf(n, "%s", errdetail.Message(err))
		}
	}
	return w
}

func (w groupWorkload) spec() fsm.Spec {
	s := fsm.Spec{Key: w.key, DisplayName: w.displayName, Weight: w.weight}
	for _, k := range slices.Sorted(maps.Keys(w.labels)) {
		s.Labels = append(s.Labels, fsm.Label{Key: k, Value: w.labels[k]})
	}
	return s
}

func (r *groupReader) labels(n *yaml.Node) map[string]string {
	labels := map[string]string{}
	if n.Kind != yaml.MappingNode && !yamlfile.IsNull(n) {
		r.errorf(n, "labels must be a map of strings")
		return labels
	}
	if count := len(n.Content) / 2; count > fsm.MaxLabels {
		r.errorf(n, "labels has %d entries, but at most %d are allowed", count, fsm.MaxLabels)
		return labels
	}
	for key, value := range yamlfile.Entries(n) {
		if _, twice := labels[key.Value]; twice {
			r.errorf(key, "labels sets %q twice", key.Value)
		}
		var text string
		r.text("label "+strconv.Quote(key.Value), &text)(value)
		labels[key.Value] = text
	}
	return labels
}

// command parses a list of arguments, or a line that is split as in a POSIX shell.
func (r *groupReader) command(n *yaml.Node) []string {
	var c commandLine
	switch {
	case yamlfile.IsNull(n):
	case n.Kind == yaml.ScalarNode:
		var parsed bool
		if c, parsed = r.commands[n.Value]; !parsed {
			c = r.parseCommand(n.Value)
			r.commands[n.Value] = c
		}
	case n.Kind == yaml.SequenceNode:
		c.argv = make([]string, len(n.Content))
		for i, word := range n.Content {
			r.text("each element of run", &c.argv[i])(word)
		}
		c.note = cli.ArgsNote(c.argv)
	default:
		r.errorf(n, "run must be a list of arguments or a command line")
		return nil
	}
	switch {
	case c.err != nil:
		r.errorf(n, "run: %w", c.err)
	case len(c.argv) == 0 || c.argv[0] == "":
		r.errorf(n, "run has no command")
	case slices.ContainsFunc(c.argv, func(arg string) bool { return strings.Contains(arg, "\x00") }):
		r.errorf(n, "run has a NUL character, which no command can receive")
	case c.note != "":
		r.notes.AddAt(r.path, n.Line, "run: %s", c.note)
	}
	return c.argv
}

func (r *groupReader) parseCommand(line string) (c commandLine) {
	for range strings.FieldsSeq(line) {
		r.words++
	}
	if r.words > maxWords {
		c.err = fmt.Errorf("the commands of the file have more than %d words: move long ones to a script", maxWords)
		return c
	}
	c.argv, c.note, c.err = cli.ParseCommand(line)
	return c
}

// readGroups reads the files of --group.
func readGroups(b *settings.Builder) []groupFile {
	var all []groupFile
	defined := map[string]string{}
	for _, path := range b.Values["group"].Values {
		r := &groupReader{path: path, defined: defined, commands: map[string]commandLine{}}
		groups, err := r.groups()
		if err != nil {
			for _, e := range cli.Flatten(err) {
				b.Errs.Add(fmt.Errorf("%s %w", b.Values["group"].Origin, e))
			}
		}
		b.Notes.List = append(b.Notes.List, r.notes.List...)
		if all = append(all, groups...); len(all) > fsm.MaxGroups {
			b.Errorf("group", "defines too many groups: a cluster can have at most %d", fsm.MaxGroups)
			break
		}
	}
	return all
}
