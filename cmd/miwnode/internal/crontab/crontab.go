// Package crontab parses user crontabs, as crontab(5) of Debian and cronie defines them.
//
// A line that cron would run differently, or that miwnode cannot run, is an error. A line that
// means the same as in cron, but probably not what its author intended, gets a note. No message
// quotes the arguments of a command or the value of an ordinary variable, which may be secret.
package crontab

import (
	"context"
	"slices"
	"strings"
	"unicode"

	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// Entry is a line of a crontab that runs a command.
type Entry struct {
	// Definition has no Func. Its name comes from a comment if Named is set, and otherwise from
	// the line. Parse does not make names unique.
	schedule.Definition
	Named bool

	Line    int
	Command string   // for the shell
	Input   string   // the standard input of the command
	Env     []string // the variables above the line, as NAME=VALUE, each name once
}

// Getenv returns the value that the crontab gives a variable, or "".
func (e Entry) Getenv(name string) string {
	for _, v := range e.Env {
		if value, ok := strings.CutPrefix(v, name+"="); ok {
			return value
		}
	}
	return ""
}

// Reporter receives a message about a line. Messages of one kind have the same format.
type Reporter func(line int, format string, args ...any)

// blanks separate the fields of a line.
const blanks = " \t"

// maxLine is the length of the longest line. Linux limits an argument or a variable to 128 KiB.
const maxLine = 64 << 10

type parser struct {
	errorf, notef Reporter
	line          int

	env     []string            // shared with entries, so it is replaced on change
	copied  int                 // the sum of the lengths of env at each assignment
	options schedule.Definition // what the variables so far have set
	unused  int                 // the line of an option that no entry follows yet, or 0
	name    pendingName
	entries []Entry
}

// Parse returns the valid entries of a text whose lines end with LF. It reports every invalid
// line to errorf, and doubtful ones to notef. It stops once it has more than room entries, or too many assignments.
func Parse(text string, room int, errorf, notef Reporter) []Entry {
	p := parser{errorf: errorf, notef: notef}
	for line := range strings.Lines(text) {
		p.line++
		p.parseLine(strings.TrimLeft(strings.TrimSuffix(line, "\n"), blanks))
		if len(p.entries) > room || p.copied > maxCopies {
			return p.entries
		}
	}
	p.dropName()
	if p.unused != 0 {
		p.notef(p.unused, "an option applies only to the entries below it, and there are none: move it above them")
	}
	return p.entries
}

func (p *parser) parseLine(line string) {
	switch {
	case strings.TrimSpace(line) == "":
	case strings.Contains(strings.TrimRight(line, "\r"), "\r"):
		p.errorf(p.line, "the line contains a carriage return: save the file with one kind of line ending")
	case len(line) > maxLine:
		p.errorf(p.line, "the line is longer than %d KiB: shorten it, or move the command to a script", maxLine>>10)
	case line[0] == '#':
		p.comment(line[1:])
	case strings.Contains(line, "\x00"):
		p.errorf(p.line, "the line contains a NUL character, which no command can receive")
	default:
		line = strings.TrimRight(line, "\r"+blanks)
		if m := assignment().FindStringSubmatch(line); m != nil {
			p.variable(m[1]+m[2]+m[3], m[4])
		} else {
			p.entry(line)
		}
	}
}

func (p *parser) entry(line string) {
	e := Entry{Definition: p.options, Line: p.line, Env: p.env}
	e.Name, e.Named = p.takeName()
	p.unused = 0
	fields, rest := cutTime(line)
	if !p.checkTime(fields) {
		return
	}
	e.Expression = strings.Join(fields, " ")
	if _, err := schedule.Parse(e.Expression, e.Zone); err != nil {
		p.errorf(p.line, "%v", err)
		return
	}
	if e.Command, e.Input = cutInput(rest); !p.checkCommand(e, rest) {
		return
	}
	if !e.Named {
		e.Name = derivedName(e.Expression, rest)
	}
	if err := validate(e.Definition); err != nil {
		p.errorf(p.line, "%v", err)
		return
	}
	if zone := e.Getenv("TZ"); zone != "" && zone != "UTC" && e.Zone == "" {
		p.notef(p.line, "TZ applies to the command only, so the times are in UTC: set CRON_TZ to choose their zone")
	}
	if strings.HasPrefix(e.Command, OptionPrefix) {
		p.notef(p.line, "an option has no effect as part of a command: put it on its own line above the entry")
	}
	p.entries = append(p.entries, e)
}

// validate checks a definition that has no function yet.
func validate(d schedule.Definition) error {
	d.Func = func(context.Context, schedule.Run) error { return nil }
	return d.Validate()
}

// cutTime splits an entry into its time fields, which may be too few, and the rest.
func cutTime(line string) (fields []string, rest string) {
	count := 5
	if first, _ := cutField(line); strings.EqualFold(first, "@every") {
		count = 2
	} else if strings.HasPrefix(first, "@") {
		count = 1
	}
	for rest = line; rest != "" && len(fields) < count; {
		var field string
		field, rest = cutField(rest)
		fields = append(fields, field)
	}
	return fields, rest
}

func cutField(s string) (field, rest string) {
	if i := strings.IndexAny(s, blanks); i >= 0 {
		return s[:i], strings.TrimLeft(s[i:], blanks)
	}
	return s, ""
}

// timeField matches what any dialect of cron would take for a time field.
var timeField = lazyregexp.New(`^(?i:([*?~]|\d+[LW]?|LW?|H|(sun|mon|tue|wed|thu|fri|sat|jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*)[-,/#~]*)+$`)

// checkTime refuses the time fields for which the expression parser has no helpful message.
func (p *parser) checkTime(fields []string) bool {
	first, all := fields[0], strings.Join(fields, " ")
	foreign := strings.IndexFunc(all, func(r rune) bool { return r > unicode.MaxASCII || unicode.IsControl(r) })
	wrong := slices.IndexFunc(fields, func(f string) bool { return !timeField().MatchString(f) })
	switch {
	case foreign >= 0 && (wrong < 0 || len(strings.Join(fields[:wrong+1], " ")) > foreign):
		p.errorf(p.line, "the time fields contain %#U: use plain ASCII spaces, digits and signs", []rune(all[foreign:])[0])
	case strings.EqualFold(first, "@reboot"):
		p.errorf(p.line, "@reboot is not supported, because a cluster does not boot as a whole: use --singleton for a command that keeps running")
	case first[0] == '@':
		return true
	case first == "export":
		p.errorf(p.line, "a crontab is not a shell script: remove export and write NAME=VALUE")
	case first[0] == '-':
		p.errorf(p.line, "a leading - is not supported, because every run is logged: remove it")
	case wrong == 0:
		p.errorf(p.line, "this is not an entry, a variable or a comment: write five time fields and a command, NAME=VALUE, or # and any text")
	case wrong > 0:
		p.errorf(p.line, "field %d is not a time field: write minute, hour, day of month, month and day of week before the command", wrong+1)
	case len(fields) < 5:
		p.errorf(p.line, "the entry is incomplete: write minute, hour, day of month, month, day of week and a command")
	case strings.Contains(all, "~"):
		p.errorf(p.line, "a random time (~) is not supported, because all nodes must agree on it: write a fixed time, and set RANDOM_DELAY to spread the load")
	default:
		return true
	}
	return false
}
