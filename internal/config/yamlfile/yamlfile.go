// Package yamlfile reads the YAML and JSON files that users write.
package yamlfile

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/config/userfile"
)

// Read returns the documents of a YAML or JSON file, without the empty ones. They
// hold only scalars, lists, and maps with scalar keys: aliases and merge keys are resolved.
// A scalar keeps the text that was written, and a map may have duplicate keys.
func Read(path string) ([]*yaml.Node, error) {
	data, err := userfile.Read(path)
	if err != nil {
		return nil, err
	}
	return Parse(path, data)
}

// Parse is like Read, for the text that userfile.Read has returned for path.
func Parse(path string, text []byte) ([]*yaml.Node, error) {
	docs, err := parseDocuments(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s %w", path, err)
	}
	return docs, nil
}

// parseDocuments returns errors that continue a sentence that starts with the file name.
func parseDocuments(text string) ([]*yaml.Node, error) {
	if !utf8.ValidString(text) {
		return nil, fmt.Errorf("line %d is not valid UTF-8: save the file as UTF-8", firstLine(text, func(line string) bool { return !utf8.ValidString(line) }))
	}
	if err := checkSize(text); err != nil {
		return nil, err
	}
	if !strings.HasPrefix(strings.TrimSpace(text), "{") {
		return parseYAML(text)
	}
	// The YAML parser rejects some valid JSON, such as surrogate pairs and long keys.
	jsonErr := checkJSON(text)
	if jsonErr == nil {
		return parseJSON(text)
	}
	docs, err := parseYAML(text)
	if errors.Is(err, errNotYAML) && jsonStart().MatchString(text) {
		return nil, fmt.Errorf("is not valid JSON: %w%s", jsonErr, syntaxHint(text))
	}
	return docs, err
}

var (
	errNotYAML = errors.New("is not valid YAML")

	jsonStart = lazyregexp.New(`^\s*\{\s*["/]`)
	// versionDirective captures what follows the version, up to the start of the document.
	versionDirective = lazyregexp.New(`(?m)^%YAML[ \t]+1\.\d+((?:[ \t].*)?\n(?:(?:%.*|[ \t]*(?:#.*)?)\n)*---)`)
)

// longSlash is the parser's spelling of the escape \/.
const longSlash = `\U0000002F`

func parseYAML(text string) (docs []*yaml.Node, err error) {
	// The parser reads YAML 1.2, except for its directive and the escape \/.
	e := &expander{done: map[*yaml.Node]int{}, entries: countEntries(text), slashes: strings.Contains(text, `\/`) && !strings.Contains(text, longSlash)}
	source := text
	if strings.Contains(source, "%YAML") {
		source = versionDirective().ReplaceAllString(source, "%YAML 1.1$1")
	}
	if e.slashes {
		if e.entries += strings.Count(text, `\/`); e.entries > maxEntries { // the replacement is five times as long
			return nil, errTooManyEntries
		}
		source = strings.NewReplacer(`\\`, `\\`, `\/`, longSlash).Replace(source)
	}
	for dec := yaml.NewDecoder(strings.NewReader(source)); ; {
		var doc yaml.Node
		switch err := dec.Decode(&doc); {
		case errors.Is(err, io.EOF):
			return docs, nil
		case err != nil:
			return nil, fmt.Errorf("%w: %s%s", errNotYAML, strings.TrimPrefix(err.Error(), "yaml: "), syntaxHint(text))
		}
		root := doc.Content[0]
		if _, err := e.expand(root); err != nil {
			return nil, err
		}
		if root.Kind != yaml.ScalarNode || root.Value != "" {
			docs = append(docs, withoutDefinitions(root))
		}
	}
}

// IsNull reports whether n is null or blank.
func IsNull(n *yaml.Node) bool { return n.Tag == "!!null" }

// syntaxHint names a likely cause that the parser's message leaves out.
func syntaxHint(text string) string {
	for _, cause := range []struct {
		hint  string
		found func(line string) bool
	}{
		{"has a control character: remove it", func(line string) bool {
			return strings.ContainsFunc(line, func(r rune) bool { return unicode.IsControl(r) && !unicode.IsSpace(r) })
		}},
		{"is a Markdown fence: remove it", func(line string) bool { return strings.HasPrefix(line, "```") }},
		{"is a // comment, which neither JSON nor YAML has: remove it", func(line string) bool { return strings.HasPrefix(strings.TrimSpace(line), "//") }},
		{"has a no-break space: use a plain one", func(line string) bool { return strings.Contains(line, "\u00a0") }},
		{"is indented with a tab: use spaces", func(line string) bool { return strings.HasPrefix(line, "\t") && !jsonStart().MatchString(text) }},
	} {
		if n := firstLine(text, cause.found); n > 0 {
			return fmt.Sprintf(" (line %d %s)", n, cause.hint)
		}
	}
	return ""
}

// firstLine returns the number of the first line that matches without its indentation, or 0.
func firstLine(text string, match func(line string) bool) int {
	n := 0
	for line := range strings.Lines(text) {
		if n++; match(strings.TrimLeft(line, " ")) {
			return n
		}
	}
	return 0
}
