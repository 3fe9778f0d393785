package worker

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/attention"
	"github.com/miwnode/miwnode/internal/shared/workerid"
)

// runSettings are the settings with which a worker runs on one instance.
type runSettings struct {
	args    []string
	env     map[string]string
	config  []byte
	restart string
}

func storedSettings(w *fsm.Worker) runSettings {
	return runSettings{slices.Clone(w.Args), labelMap(w.Env), slices.Clone(w.Config), w.Restart}
}

// mergeSettings returns the declared settings, with the stored values of those in overrides.
// replaced names the ones whose values differ.
func mergeSettings(declared Spec, stored runSettings, overrides fsm.Overrides) (s runSettings, replaced []string) {
	s = runSettings{slices.Clone(declared.Args), map[string]string{}, slices.Clone(declared.Config), cmp.Or(declared.Restart, RestartOnFailure)}
	maps.Copy(s.env, declared.Env)
	if overrides.Has(fsm.SettingArgs) && !slices.Equal(s.args, stored.args) {
		s.args, replaced = stored.args, append(replaced, fsm.SettingArgs)
	}
	if overrides.Has(fsm.SettingConfig) && !bytes.Equal(s.config, stored.config) {
		s.config, replaced = stored.config, append(replaced, fsm.SettingConfig)
	}
	if overrides.Has(fsm.SettingRestart) && s.restart != stored.restart {
		s.restart, replaced = stored.restart, append(replaced, fsm.SettingRestart)
	}
	for key := range declared.Env {
		if _, kept := stored.env[key]; !kept && overrides.Has(fsm.SettingEnv+key) {
			delete(s.env, key)
			replaced = append(replaced, fsm.SettingEnv+key)
		}
	}
	for key, value := range stored.env {
		if own, set := s.env[key]; overrides.Has(fsm.SettingEnv+key) && (!set || own != value) {
			s.env[key], replaced = value, append(replaced, fsm.SettingEnv+key)
		}
	}
	slices.Sort(replaced)
	return s, replaced
}

// settingsOf returns the settings for a run of the load that rec describes. The caller may change them.
func (c *Catalog) settingsOf(rec *fsm.Worker) runSettings {
	i := slices.IndexFunc(c.cfg.Declared, func(s Spec) bool { return s.Name == rec.Name })
	if i < 0 || !rec.Declared() {
		return storedSettings(rec)
	}
	// rec may predate the state version that stores overrides, so the current record is preferred.
	v := c.c.View()
	if current, ok := v.Worker(rec.ID); ok && current.Loaded == rec.Loaded {
		rec = current
	}
	s, _ := mergeSettings(c.cfg.Declared[i], storedSettings(rec), v.Overrides(rec))
	return s
}

// overrideFindings is the attention.Source for declared settings that a reload has replaced.
func (c *Catalog) overrideFindings(f attention.Facts) (all []attention.Finding) {
	for _, spec := range c.cfg.Declared {
		w, ok := f.View.Worker(workerid.Declared(spec.Name))
		if !ok {
			continue
		}
		if _, replaced := mergeSettings(spec, storedSettings(w), f.View.Overrides(w)); len(replaced) > 0 {
			detail := fmt.Sprintf("the worker %s runs with reloaded settings (%s) in place of those that %s declares; make them agree, or delete the worker and restart a replica",
				spec.Name, strings.Join(replaced, ", "), c.c.ID())
			all = append(all, attention.Finding{Kind: attention.Overridden, Key: fsm.WorkerKey(w.ID), Detail: detail, After: attention.Grace})
		}
	}
	return all
}
