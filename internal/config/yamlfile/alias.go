package yamlfile

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// An alias costs the length of the text that it stands for, plus nodeCost for each value in
// it. The limit keeps a small file from describing gigabytes. The library's own limit ignores
// lengths, and refuses a large group whose workloads share their labels.
const (
	maxAliasCost = 24 << 20
	nodeCost     = 16
)

// expander resolves aliases and merge keys in place. An alias shares the value of its anchor.
type expander struct {
	done      map[*yaml.Node]int // the cost of each anchor whose value has ended
	aliasCost int
	entries   int  // as written, and as added by merge keys
	slashes   bool // \/ was replaced with longSlash
}

// expand returns the cost of an alias of n.
func (e *expander) expand(n *yaml.Node) (cost int, err error) {
	if n.Kind == yaml.AliasNode {
		return e.expandAlias(n)
	}
	if n.Style&yaml.TaggedStyle != 0 && !hasPlainTag(n) {
		return 0, fmt.Errorf("line %d: the tag %q is not supported: remove it, or quote the value if the ! is part of it", n.Line, n.Tag)
	}
	if e.slashes && n.Style&yaml.DoubleQuotedStyle == 0 {
		n.Value = strings.ReplaceAll(n.Value, longSlash, `\/`)
	}
	cost = nodeCost + len(n.Value)
	for _, child := range n.Content {
		c, err := e.expand(child)
		if err != nil {
			return 0, err
		}
		cost += c
	}
	if n.Kind == yaml.MappingNode {
		err = e.merge(n)
	}
	if n.Anchor != "" {
		e.done[n] = cost
	}
	return cost, err
}

func (e *expander) expandAlias(n *yaml.Node) (cost int, err error) {
	cost, ended := e.done[n.Alias]
	if !ended {
		return 0, fmt.Errorf("line %d: the alias *%s is inside the value that it refers to", n.Line, n.Value)
	}
	if e.aliasCost += cost; e.aliasCost > maxAliasCost {
		return 0, fmt.Errorf("line %d: with *%s, the aliases expand to more than %d MiB: move long commands to a script", n.Line, n.Value, maxAliasCost>>20)
	}
	line := n.Line
	*n = *n.Alias
	n.Line, n.Anchor = line, ""
	return cost, nil
}

// hasPlainTag reports whether the tag of n leaves its value as written.
func hasPlainTag(n *yaml.Node) bool {
	switch n.Tag {
	case "!!str", "!!int", "!!float", "!!bool", "!!timestamp":
		return n.Kind == yaml.ScalarNode
	case "!!null", "!!merge":
		return n.Kind == yaml.ScalarNode && (&yaml.Node{Kind: yaml.ScalarNode, Value: n.Value}).ShortTag() == n.Tag
	case "!!seq":
		return n.Kind == yaml.SequenceNode
	case "!!map":
		return n.Kind == yaml.MappingNode
	}
	return false
}

// merge replaces the << key of the map n with the entries that the library merges, sorted by
// name. The library gets only that key: it compares all pairs of keys, which is slow in a large map.
func (e *expander) merge(n *yaml.Node) error {
	var own, merges []*yaml.Node
	count := map[string]int{}
	for key, value := range Entries(n) {
		switch count[key.Value]++; {
		case key.Kind != yaml.ScalarNode:
			return fmt.Errorf("line %d: a key must be a string: quote a value that begins with { or [", key.Line)
		case count[key.Value] > 2: // one repeat shows the mistake, and the library keeps an error for each pair
		case key.Tag == "!!merge":
			merges = append(merges, key, value)
		default:
			key.Tag = "!!str"       // the library would drop the key null
			value.Column = key.Line // it returns only values, and an error needs the line of the key
			own = append(own, key, value)
		}
	}
	if n.Content = own; merges == nil {
		return nil
	}
	var merged map[string]yaml.Node
	if err := (&yaml.Node{Kind: yaml.MappingNode, Content: merges}).Decode(&merged); err != nil {
		if duplicates, ok := errors.AsType[*yaml.TypeError](err); ok {
			return errors.New(duplicates.Errors[0])
		}
		return fmt.Errorf("line %d: << must be a map or a list of maps, such as <<: *defaults", merges[1].Line)
	}
	if e.entries += len(merged); e.entries > maxEntries {
		return errTooManyEntries
	}
	for _, name := range slices.Sorted(maps.Keys(merged)) {
		if value := merged[name]; count[name] == 0 {
			n.Content = append(n.Content, &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: name, Line: value.Column}, &value)
		}
	}
	return nil
}

// Entries yields the keys and values of the map n.
func Entries(n *yaml.Node) iter.Seq2[*yaml.Node, *yaml.Node] {
	return func(yield func(key, value *yaml.Node) bool) {
		for i := 0; i+1 < len(n.Content) && yield(n.Content[i], n.Content[i+1]); i += 2 {
		}
	}
}

// withoutDefinitions removes the top-level keys that only define anchors. As in Compose
// files, their names begin with "x-".
func withoutDefinitions(root *yaml.Node) *yaml.Node {
	if root.Kind != yaml.MappingNode {
		return root
	}
	rest := *root
	rest.Content = nil
	for key, value := range Entries(root) {
		if !strings.HasPrefix(key.Value, "x-") || !definesAnchor(value) {
			rest.Content = append(rest.Content, key, value)
		}
	}
	return &rest
}

func definesAnchor(n *yaml.Node) bool {
	return n.Anchor != "" || slices.ContainsFunc(n.Content, definesAnchor)
}

// AnchorHint returns advice to append to the error for an unknown top-level key.
func AnchorHint(value *yaml.Node) string {
	if definesAnchor(value) {
		return ` (a top-level key that only defines anchors must begin with "x-")`
	}
	return ""
}
