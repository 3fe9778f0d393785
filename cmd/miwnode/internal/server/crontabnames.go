package server

import (
	"fmt"

	"github.com/miwnode/miwnode/internal/app/settings"
)

// checkNames refuses entries that have the same name. Unnamed entries share one if they differ only in
// their variables. Numbering those would pass a name, with its pause and its due times, to another job
// whenever one is removed.
//
// In a cluster it refuses every unnamed entry. An edit would change the name, so both versions would run
// until the file has reached every node.
func checkNames(b *settings.Builder, files []crontabFile, inCluster bool) {
	type place struct {
		text  string
		named bool
	}
	taken, repeats := map[string]place{}, map[string]int{}
	origin := b.Values["crontab"].Origin
	needs := func(at place, name string) { // unlike other errors, none may be left out
		why := "entries with the same time and command need names"
		if inCluster {
			why = "an entry needs a name in a cluster"
		}
		b.Errs.Add(fmt.Errorf("%s %s: %s: %s", origin, at.text, why, nameAdvice(name)))
	}
	for _, f := range files {
		for _, e := range f.entries {
			here, name := place{fmt.Sprintf("%s line %d", f.path, e.Line), e.Named}, e.Name
			switch first, isTaken := taken[name]; {
			case isTaken && e.Named:
				b.Errs.AddAt(origin+" "+f.path, e.Line, "the name %.60q is already used in %s: choose another", name, first.text)
			case isTaken:
				if repeats[e.Name] == 0 && !first.named && !inCluster {
					needs(first, name)
				}
				for taken[name].text != "" { // suggest the name under which an earlier release stored the schedule
					repeats[e.Name]++
					name = fmt.Sprintf("%s-%d", e.Name, repeats[e.Name]+1)
				}
				needs(here, name)
			case inCluster && !e.Named:
				needs(here, name)
			}
			taken[name] = here
		}
	}
}

func nameAdvice(name string) string {
	return "to keep its schedule, put this line above it: # name: " + name
}

// unnamedEntries returns a note for each entry that a cluster would refuse.
func unnamedEntries(files []crontabFile) (notes []string) {
	for _, f := range files {
		for _, e := range f.entries {
			if !e.Named {
				notes = append(notes, fmt.Sprintf("%s line %d: only a single node takes an entry without a name: %s", f.path, e.Line, nameAdvice(e.Name)))
			}
		}
	}
	return notes
}
