package crontab

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"unicode"

	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// pendingName is a name comment that waits for its entry.
type pendingName struct {
	text     string
	line     int // 0 if there is none
	disabled int // the line of an entry after it that is commented out, or 0
}

var nameComment = lazyregexp.New(`^[#\s]*((?i)name)\s*:(.*)$`)

// comment handles the text after a #.
func (p *parser) comment(text string) {
	m := nameComment().FindStringSubmatch(text)
	if m == nil {
		if fields, rest := cutTime(strings.TrimLeft(text, "#"+blanks)); rest != "" && isTime(fields) {
			p.name.disabled = p.line
		}
		return
	}
	name := strings.TrimSpace(m[2])
	oneWord := name != "" && !strings.ContainsFunc(name, func(r rune) bool { return unicode.IsSpace(r) || r == '"' || r == '\'' })
	switch {
	case strings.Contains(strings.TrimSuffix(text, m[2]), "#"): // commented out along with its entry
	case m[1] != "name":
		if oneWord {
			p.notef(p.line, `this is an ordinary comment: write "# name:" in lower case to name the next entry`)
		}
	case !oneWord:
		p.errorf(p.line, `a name must be one word without quotes, as in "# name: nightly-report"`)
	default:
		p.dropName()
		p.name = pendingName{text: name, line: p.line}
	}
}

func isTime(fields []string) bool {
	_, err := schedule.Parse(strings.Join(fields, " "), "")
	return err == nil
}

// takeName returns the name for the entry on the current line, if a comment gives one.
func (p *parser) takeName() (name string, ok bool) {
	n := p.name
	if p.name = (pendingName{}); n.line != 0 && n.disabled != 0 {
		p.notef(p.line, "the entry gets the name %.60q from line %d: remove that name if it belongs to line %d, which is commented out", n.text, n.line, n.disabled)
	}
	return n.text, n.line != 0
}

// dropName refuses a name that no entry has taken, unless its entry is commented out.
func (p *parser) dropName() {
	if p.name.line != 0 && p.name.disabled == 0 {
		p.errorf(p.name.line, "the name %.60q has no entry: put it above one, or remove it", p.name.text)
	}
}

// programName captures the file name of a command's program, after any variables and cd. It
// matches only words whose end is certain, so it never captures part of a value or an argument.
var programName = lazyregexp.New(`^(?:\w+=(?:[\w./:,@+=-]*|'[^']*'|"[^"\\$` + "`" + `]*")[ \t]+|cd[ \t]+[\w./~$-]+[ \t]*(?:&&|;)[ \t]*)*` +
	`(?:[\w./~${}-]*/)?(\w[\w.-]{0,39})(?:[ \t;&|<>%]|$)`)

// derivedName names an entry after its program and a hash of its time fields and command, so
// that the name depends on no other line. Records are stored under it, so it must never change.
func derivedName(expression, command string) string {
	program := "job"
	if m := programName().FindStringSubmatch(command); m != nil {
		program = m[1]
	}
	sum := sha256.Sum256([]byte(expression + "\n" + command))
	return fmt.Sprintf("%s-%x", program, sum[:4])
}
