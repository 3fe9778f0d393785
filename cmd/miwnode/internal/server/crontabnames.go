package server

import (
	"maps"
	"strings"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/crontab"
	"github.com/miwnode/miwnode/internal/app/settings"
)

// positionalNames has the last unnamed entry under each name that has depended on the order of the
// lines since the node started. A name stays after its entry is removed, as the schedule's record
// and pause do.
type positionalNames map[string]crontab.Entry

// record adds the names in the files that the node now uses.
func (p positionalNames) record(files []crontabFile) {
	unnamed := entriesByName(files)
	maps.DeleteFunc(unnamed, func(_ string, e crontab.Entry) bool { return e.Named })
	for _, repeats := range groupByLine(unnamed) {
		for name := range repeats {
			if _, known := p[name]; known || len(repeats) > 1 {
				p[name] = unnamed[name]
			}
		}
	}
}

// check adds an error for each unnamed entry in next that would take over the schedule of another
// entry. It would inherit that entry's pause, and nodes that have not reloaded yet would run one of
// the two under a second name.
func (p positionalNames) check(b *settings.Builder, inUse, next []crontabFile) {
	const taken = "the entry would take the name %s from another one that differs only in its variables, which can run a job twice and move a pause: "
	running, former := entriesByName(inUse), maps.Clone(p)
	maps.Copy(former, running)
	before, after := groupByLine(former), groupByLine(entriesByName(next))
	for _, f := range next {
		for _, e := range f.entries {
			old, now := before[lineOf(e)], after[lineOf(e)]
			if _, known := old[e.Name]; !known || e.Named || maps.Equal(old[e.Name], now[e.Name]) {
				continue
			}
			_, isRunning := running[e.Name]
			if own := otherName(e.Name, now, old); own != "" {
				b.Errs.AddAt(f.path, e.Line, taken+`put "# name: %s" above it, which is the name it had`, e.Name, own)
			} else if !isRunning || otherName(e.Name, old, now) != "" {
				b.Errs.AddAt(f.path, e.Line, taken+`put "# name:" and a new name above it`, e.Name)
			}
		}
	}
}

// line is what the name of an unnamed entry is derived from.
type line struct{ expression, command, input string }

func lineOf(e crontab.Entry) line { return line{e.Expression, e.Command, e.Input} }

// repeats has the variables of the entries that share a line, by the name of the entry.
type repeats map[string]variables

func groupByLine(entries map[string]crontab.Entry) map[line]repeats {
	groups := map[line]repeats{}
	for name, e := range entries {
		if groups[lineOf(e)] == nil {
			groups[lineOf(e)] = repeats{}
		}
		groups[lineOf(e)][name] = variablesOf(e)
	}
	return groups
}

// otherName returns the name that the entry from[name] has in to, or "" if that is the same name or
// the entry is not there. An edit of the variables may come with the move, so two entries are the same
// if they are closer to each other than to their namesakes.
func otherName(name string, from, to repeats) (found string) {
	closest := from[name].distance(to[name])
	for other, candidate := range to {
		d := from[name].distance(candidate)
		if isCloser := d < closest || d == closest && other < found; !isCloser {
			continue
		}
		if namesake, ok := from[other]; !ok || d < namesake.distance(candidate) {
			found, closest = other, d
		}
	}
	return found
}

// variables are those of an entry. They include its zone and its other options.
type variables map[string]string

func variablesOf(e crontab.Entry) variables {
	v := variables{}
	for _, assignment := range e.Env {
		name, value, _ := strings.Cut(assignment, "=")
		v[name] = value
	}
	return v
}

// distance returns the number of variables that differ, or that only one side sets.
func (v variables) distance(other variables) int {
	n := len(other)
	for name, value := range v {
		if otherValue, ok := other[name]; !ok {
			n++
		} else if otherValue == value {
			n--
		}
	}
	return n
}
