package cli

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// ParseCommand splits a command line into words as a POSIX shell does, honoring quotes and
// backslashes. Nothing is expanded or redirected. An unquoted shell operator or a second
// command is an error, because its author evidently expects a shell.
//
// note is set if the words are probably not what the author meant.
func ParseCommand(line string) (words []string, note string, err error) {
	var word strings.Builder
	var literal string // the first text that a shell would have expanded or ignored
	begun, newLine, hasShell := false, false, false
	end := func() {
		if begun {
			words = append(words, word.String())
			hasShell = hasShell || isShell(word.String())
			word.Reset()
			begun = false
		}
	}
	for i := 0; i < len(line); i++ {
		c, rest := line[i], line[i:]
		switch {
		case strings.HasPrefix(rest, "\\\n"), strings.HasPrefix(rest, "\\\r\n"):
			i += strings.IndexByte(rest, '\n')
			continue
		case strings.IndexByte(" \t\n\r", c) >= 0:
			end()
			newLine = newLine || c == '\n' && len(words) > 0
			continue
		case strings.IndexByte("|&;<>()`", c) >= 0:
			return nil, "", fmt.Errorf("%s has %q outside quotes, but no shell is used: quote it, or use sh -c '…'", excerpt(line), string(c))
		case newLine && c != '-':
			return nil, "", fmt.Errorf("%s has several lines, but no shell is used: end a line with \\ to continue it, or use sh -c '…'", excerpt(line))
		case newLine: // no command begins with a dash
			note = `a line that begins with - continues the command, unlike in a shell: end the line before it with \, or use sh -c '…'`
		case !begun && strings.HasPrefix(rest, `\ `):
			note = `a backslash and a space begin an argument: to continue a line with \ in YAML, write the command as a | block; to pass a space, quote it`
		case c == '*', !begun && (c == '~' || c == '#'):
			literal = cmp.Or(literal, rest[:1])
		case c >= utf8.RuneSelf:
			if r, _ := utf8.DecodeRuneInString(rest); unicode.IsSpace(r) || !begun && strings.ContainsRune("“”„‘’–—", r) {
				note = fmt.Sprintf("%#U is passed as it is: write a plain space, quote or dash instead, or put it in single quotes", r)
			}
		case c == '$':
			literal = cmp.Or(literal, leadingExpansion.FindString(rest))
		}
		begun, newLine = true, false
		switch c {
		case '\\':
			if i++; i == len(line) {
				return nil, "", fmt.Errorf("%s ends with a backslash", excerpt(line))
			}
			word.WriteByte(line[i])
		case '\'':
			n := strings.IndexByte(line[i+1:], '\'')
			if n < 0 {
				return nil, "", fmt.Errorf("%s has an unterminated ' quote", excerpt(line))
			}
			word.WriteString(line[i+1 : i+1+n])
			i += n + 1
		case '"':
			n, text, expansion := doubleQuoted(line[i+1:])
			if n < 0 {
				return nil, "", fmt.Errorf("%s has an unterminated \" quote", excerpt(line))
			}
			if expansion != "" && !hasShell {
				literal = cmp.Or(literal, expansion)
			}
			word.WriteString(text)
			i += n + 1
		default:
			word.WriteByte(c)
		}
	}
	end()
	if literal != "" {
		note = literalNote(literal) + ", or put it in single quotes"
	}
	return words, note, nil
}

// ArgsNote returns a note if a list of arguments seems to expect a shell, but runs none.
func ArgsNote(args []string) string {
	for _, arg := range args {
		switch {
		case isShell(arg):
			return ""
		case strings.HasPrefix(arg, "~/"):
			return literalNote("~")
		case strings.Contains(arg, "$") && variable.MatchString(arg):
			return literalNote(variable.FindString(arg))
		}
	}
	return ""
}

func literalNote(text string) string {
	return fmt.Sprintf("%.40q is passed as it is, because no shell is used: use sh -c '…'", text)
}

var (
	leadingExpansion = regexp.MustCompile("^(\\$(\\w+|\\{\\w*\\}?|[$@*#?!('])|`)")
	variable         = regexp.MustCompile(`\$([A-Z_][A-Z0-9_]*|\{\w+\})`)
)

// isShell reports whether word names a program that expands the arguments after it.
func isShell(word string) bool {
	return slices.Contains([]string{"sh", "ash", "bash", "dash", "ksh", "zsh", "fish", "ssh", "su"}, path.Base(word))
}

// excerpt quotes the first word of a command line. The others may be secret.
func excerpt(line string) string {
	if words := strings.Fields(line); len(words) > 1 {
		return fmt.Sprintf("%.80q…", words[0])
	}
	return fmt.Sprintf("%.80q", line)
}

// doubleQuoted returns the index of the closing quote in s, or -1, the unescaped text
// before it, and the first part of it that a shell would expand. A backslash escapes only
// characters that are special within double quotes.
func doubleQuoted(s string) (n int, text, expansion string) {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '"':
			return i, b.String(), expansion
		case s[i] == '\\' && i+1 < len(s) && strings.IndexByte("$`\"\\\n", s[i+1]) >= 0:
			if i++; s[i] != '\n' {
				b.WriteByte(s[i])
			}
		default:
			if expansion == "" && (s[i] == '$' || s[i] == '`') {
				expansion = leadingExpansion.FindString(s[i:])
			}
			b.WriteByte(s[i])
		}
	}
	return -1, "", ""
}
