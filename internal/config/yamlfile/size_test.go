package yamlfile

import (
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

func countValues(n *yaml.Node) int {
	count := len(n.Content)
	for _, child := range n.Content {
		count += countValues(child)
	}
	return count
}

func FuzzCountEntries(f *testing.F) {
	for _, text := range []string{
		"{a,b,c,d}", "[a: b,c: d,e: f]", `["a":b,"c":d,"e":f]`, "[? a,? b,? c]", "[[[[a]]]]", "{{{{a}}}}", "[{a},{b},{c}]",
		"a:\nb:\nc:\n", "a,:\nb,:\nc,:\n", "?\n?\n?\n", "- - - - a", "-\n-\n-\n-", "-\u0085-\u2028-\u2029-\r-\n", "- a:\n- b:\n- c:\n",
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var doc yaml.Node
		isUTF16 := strings.HasPrefix(text, "\xff\xfe") || strings.HasPrefix(text, "\xfe\xff")
		if isUTF16 || yaml.Unmarshal([]byte(text), &doc) != nil {
			t.Skip("not YAML in UTF-8")
		}
		const uncounted = 1 // the root
		if got, bound := countValues(&doc), 2*countEntries(text)+uncounted; got > bound {
			t.Errorf("%q has %d values, more than %d", text, got, bound)
		}
	})
}
