package crontab

import (
	"strings"
	"unicode"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// cutInput splits the text after the time fields at the first %. In the input, each further % is
// a newline. \% is a plain % in both parts, and other backslashes stay.
func cutInput(text string) (command, input string) {
	var parts []string
	var part strings.Builder
	for i := 0; i < len(text); i++ {
		switch {
		case text[i] == '%':
			parts = append(parts, part.String())
			part.Reset()
			continue
		case text[i] == '\\' && i+1 < len(text):
			if i++; text[i] != '%' {
				part.WriteByte('\\')
			}
		}
		part.WriteByte(text[i])
	}
	parts = append(parts, part.String())
	if input = strings.Join(parts[1:], "\n"); input != "" && !strings.HasSuffix(input, "\n") {
		input += "\n"
	}
	return parts[0], input
}

var (
	// extraField matches a day of week after a field of seconds, a year, or the rest of a
	// duration. It is narrower than timeField, so that it does not match names of programs.
	extraField = lazyregexp.New(`^(?i:(([*?]|(\d+|sun|mon|tue|wed|thu|fri|sat)L?|(?-i:L))([-,/#]|$))+|(\d+[dhms])+)$`)
	// cutOff matches a command that ends in a format of date, a URL or a substitution.
	cutOff = lazyregexp.New(`\bdate\b.*\+\S*$|://\S*$|\$\([^)]*$`)
	// closedQuotes matches a command in which every quote is closed.
	closedQuotes = lazyregexp.New(`^([^'"\\]|\\.|'[^']*'|"([^"\\]|\\.)*")*$`)
)

// checkCommand reports whether the command of e can be run. text is the command with its input.
func (p *parser) checkCommand(e Entry, text string) bool {
	first, args := cutField(e.Command)
	switch {
	case first == "" || first[0] == '#':
		p.errorf(p.line, "the entry has no command: write one after the time fields")
	case extraField().MatchString(first):
		p.errorf(p.line, "the command begins with %.20q, which looks like part of the time: an entry has five time fields, without seconds or year, or one duration such as @every 1m30s", first)
	case first == "root" && args != "":
		p.errorf(p.line, "%s", UserColumn(first))
	case first[0] == '-':
		p.errorf(p.line, "options before the command, such as -n and -q, are not supported: remove them")
	case strings.IndexFunc(first, unicode.IsSpace) == 0:
		p.errorf(p.line, "the command begins with %#U: use a plain space", []rune(first)[0])
	case (len(text)-len(strings.TrimRight(text, `\`)))%2 == 1:
		p.errorf(p.line, "the line ends with a backslash, but an entry cannot be continued: write it on one line")
	default:
		if strings.Contains(e.Command, `\\`) {
			p.notef(p.line, `the shell gets \\ unchanged, as under cronie, whereas Debian's cron removes one backslash: check the command, or move it to a script`)
		}
		if e.Input != "" && (cutOff().MatchString(e.Command) || !closedQuotes().MatchString(e.Command)) {
			p.notef(p.line, `the command ends at the first %%, and the rest is its standard input: write \%% for a percent sign`)
		}
		return true
	}
	return false
}

// UserColumn returns the message for an entry whose command begins with the name of a user.
func UserColumn(user string) string {
	return "the command begins with the user name " + user + ", as in a system crontab: remove it, because commands run as the node's user; if it is a program, write its path"
}

// Program returns the first word of the command if it is a plain name or path, and whether
// more follows it.
func (e Entry) Program() (program string, hasArgs bool) {
	program, args := cutField(e.Command)
	if !plainWord().MatchString(program) {
		return "", false
	}
	return program, args != ""
}

var plainWord = lazyregexp.New(`^[\w./:@-]+$`)
