package api

import (
	"bytes"
	"iter"
	"unicode/utf8"
)

// The functions of this file take valid JSON and do not copy it. json.Decoder
// would buffer each value once per level of nesting.

// elements yields the elements of an array, or the quoted names and the values
// of an object. The name of an array element is nil.
func elements(raw []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) {
		var name []byte
		start, depth := 1, 0
		for i := 1; i < len(raw); i++ {
			switch c := raw[i]; {
			case c == '"':
				for i++; raw[i] != '"'; i++ {
					if raw[i] == '\\' {
						i++
					}
				}
			case c == ':' && depth == 0:
				name, start = raw[start:i], i+1
			case c == ',' && depth == 0, i == len(raw)-1:
				if value := bytes.TrimSpace(raw[start:i]); len(value) == 0 || !yield(name, value) {
					return
				}
				start = i + 1
			case c == '[' || c == '{':
				depth++
			case c == ']' || c == '}':
				depth--
			}
		}
	}
}

// literal returns the content of a string that is valid UTF-8 and has no escapes. It reports
// false for any other value.
func literal(raw []byte) (text []byte, ok bool) {
	if raw[0] != '"' || bytes.IndexByte(raw, '\\') >= 0 || !utf8.Valid(raw) {
		return nil, false
	}
	return raw[1 : len(raw)-1], true
}

// countElements returns the length of an array or object, and 0 for other values.
func countElements(raw []byte) (n int) {
	if raw[0] == '[' || raw[0] == '{' {
		for range elements(raw) {
			n++
		}
	}
	return n
}
