package server

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/crontab"
	"github.com/miwnode/miwnode/internal/app/settings"
)

// reloadCrontabs applies all crontabs or none, because an entry may have moved from one file to
// another.
func (r *reloader) reloadCrontabs() ([]string, error) {
	for _, path := range r.settings["crontab"].Values {
		if _, known := findCrontab(r.crontabs, path); isPipe(path) && !known {
			return nil, fmt.Errorf("%s is not a regular file: restart the node to read it", path)
		}
	}
	b := settings.NewBuilder(r.settings)
	cfg := startConfig{crontabs: readCrontabs(b, r.crontabs, r.started.inCluster())}
	for _, f := range cfg.crontabs {
		if old, _ := findCrontab(r.crontabs, f.path); f.blank && len(old.entries) > 0 { // it may be half written
			b.Errs.Add(fmt.Errorf("%s is empty: to remove all its entries, leave a comment in it", f.path))
		}
	}
	if err := errors.Join(b.Err(), cfg.checkGuard(), checkSchedulesGroup(r.groupFiles, r.started.singletons, cfg.crontabs)); err != nil {
		return nil, err
	}
	changes := crontabChanges(entriesByName(r.crontabs), entriesByName(cfg.crontabs))
	if len(changes) == 0 {
		r.crontabs = cfg.crontabs // entries may have moved, or have been given the names that they had
		return nil, nil
	}
	if err := setCrontabs(r.service, cfg.crontabs, r.started); err != nil {
		return nil, err
	}
	r.crontabs = cfg.crontabs
	cfg.notes = b.Notes.List
	cfg.logWarnings(r.log)
	return []string{"schedules: " + strings.Join(changes, ", ")}, nil
}

func entriesByName(files []crontabFile) map[string]crontab.Entry {
	entries := map[string]crontab.Entry{}
	for _, f := range files {
		for _, e := range f.entries {
			entries[e.Name] = e
		}
	}
	return entries
}

// crontabChanges describes how the entries differ, apart from their places.
func crontabChanges(before, after map[string]crontab.Entry) []string {
	var added, removed, rescheduled, replaced []string
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if _, kept := after[name]; !kept {
			removed = append(removed, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(after)) {
		old, known := before[name]
		switch e := after[name]; {
		case !known:
			added = append(added, name)
		case old.Command != e.Command || old.Input != e.Input:
			replaced = append(replaced, name)
		case !reflect.DeepEqual(old.Definition, e.Definition) || !slices.Equal(old.Env, e.Env):
			rescheduled = append(rescheduled, name)
		}
	}
	return slices.Concat(listKeys("added", added), listKeys("removed", removed), listKeys("new command for", replaced), listKeys("new times or variables for", rescheduled))
}
