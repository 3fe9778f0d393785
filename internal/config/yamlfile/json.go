package yamlfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// checkJSON returns an error unless text is a sequence of JSON values.
func checkJSON(text string) error {
	for dec := json.NewDecoder(strings.NewReader(text)); ; {
		err := dec.Decode(new(json.RawMessage))
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			return fmt.Errorf("line %d: %w", 1+strings.Count(text[:min(int(syntax.Offset), len(text))], "\n"), err)
		} else if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// parseJSON returns the values of a text that has passed checkJSON, as YAML documents.
func parseJSON(text string) ([]*yaml.Node, error) {
	dec := json.NewDecoder(strings.NewReader(text))
	dec.UseNumber()
	open := []*yaml.Node{{}} // the lists and maps that have not ended, below a list of documents
	for line := 1; ; {
		start := dec.InputOffset()
		token, err := dec.Token()
		if errors.Is(err, io.EOF) {
			return open[0].Content, nil
		} else if err != nil {
			return nil, fmt.Errorf("is not valid JSON: %w", err)
		}
		raw := text[start:dec.InputOffset()]
		line += strings.Count(raw, "\n")
		n := &yaml.Node{Kind: yaml.ScalarNode, Line: line, Value: fmt.Sprint(token)}
		parent := open[len(open)-1]
		switch token {
		case json.Delim('}'), json.Delim(']'):
			open = open[:len(open)-1]
			continue
		case json.Delim('{'):
			n.Kind, n.Value, open = yaml.MappingNode, "", append(open, n)
		case json.Delim('['):
			n.Kind, n.Value, open = yaml.SequenceNode, "", append(open, n)
		case nil:
			n.Tag, n.Value = "!!null", "null"
		}
		if count := strings.Count(n.Value, "\uFFFD"); count > 0 && count > len(replacementChar().FindAllString(raw, -1)) {
			return nil, fmt.Errorf(`line %d: a \u escape is half of a surrogate pair, which is not a character`, line)
		}
		parent.Content = append(parent.Content, n)
	}
}

// replacementChar matches U+FFFD as written. The decoder also produces it for a lone surrogate.
var replacementChar = lazyregexp.New(`\x{FFFD}|\\u(?i:fffd)`)
