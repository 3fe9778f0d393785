package cmdutil

import (
	"fmt"
	"strings"
)

// SplitWords splits a command line into words as a POSIX shell does, honoring quotes and
// backslashes. Nothing is expanded or redirected. An unquoted shell operator is an error,
// because its author evidently expects a shell.
func SplitWords(line string) ([]string, error) {
	var words []string
	var word strings.Builder
	begun := false
	end := func() {
		if begun {
			words = append(words, word.String())
			word.Reset()
			begun = false
		}
	}
	for i := 0; i < len(line); i++ {
		c := line[i]
		switch c {
		case ' ', '\t', '\n', '\r':
			end()
			continue
		case '|', '&', ';', '<', '>', '(', ')', '`':
			return nil, fmt.Errorf("%q has %q outside quotes, but no shell is used: quote it, or use sh -c '…'", line, string(c))
		}
		begun = true
		switch c {
		case '\\':
			if i++; i == len(line) {
				return nil, fmt.Errorf("%q ends with a backslash", line)
			}
			if line[i] != '\n' {
				word.WriteByte(line[i])
			}
		case '\'':
			n := strings.IndexByte(line[i+1:], '\'')
			if n < 0 {
				return nil, fmt.Errorf("%q has an unterminated ' quote", line)
			}
			word.WriteString(line[i+1 : i+1+n])
			i += n + 1
		case '"':
			n, text := doubleQuoted(line[i+1:])
			if n < 0 {
				return nil, fmt.Errorf("%q has an unterminated \" quote", line)
			}
			word.WriteString(text)
			i += n + 1
		default:
			word.WriteByte(c)
		}
	}
	end()
	return words, nil
}

// doubleQuoted returns the index of the closing quote in s, or -1, and the unescaped text
// before it. A backslash escapes only characters that are special within double quotes.
func doubleQuoted(s string) (n int, text string) {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '"':
			return i, b.String()
		case s[i] == '\\' && i+1 < len(s) && strings.IndexByte("$`\"\\\n", s[i+1]) >= 0:
			if i++; s[i] != '\n' {
				b.WriteByte(s[i])
			}
		default:
			b.WriteByte(s[i])
		}
	}
	return -1, ""
}
