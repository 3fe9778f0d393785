package fsm

import (
	"slices"

	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/shared/workerid"
)

// Overrides names the settings of a declared worker that a reload has changed. Those apply in place
// of the ones that a replica declares. It is sorted and immutable.
type Overrides []string

// The names in Overrides. They are stored.
const (
	SettingArgs    = "args"
	SettingConfig  = "config"
	SettingRestart = "restart"
	SettingEnv     = "env." // followed by the name of a variable

	// allSettings stands for a reload below stateversion.WorkerOverrides, which may have changed any.
	allSettings = "*"
)

// Has reports whether the stored value of a setting applies.
func (o Overrides) Has(setting string) bool {
	return slices.Contains(o, allSettings) || slices.Contains(o, setting)
}

// with returns o and the settings that c changes.
func (o Overrides) with(c *fsmpb.WorkerSettingsChange) Overrides {
	if o.Has(allSettings) {
		return o
	}
	next := slices.Clone(o)
	if c.SetArgs {
		next = append(next, SettingArgs)
	}
	if c.SetConfig {
		next = append(next, SettingConfig)
	}
	if c.Restart != "" {
		next = append(next, SettingRestart)
	}
	for _, l := range c.Env {
		next = append(next, SettingEnv+l.Key)
	}
	for _, key := range c.UnsetEnv {
		next = append(next, SettingEnv+key)
	}
	slices.Sort(next)
	return slices.Compact(next)
}

// Declared reports whether a program has created w by declaring it.
func (w *Worker) Declared() bool { return w.ID == workerid.Declared(w.Name) }

// mayHaveBeenReloaded reports whether w shows more than its first load.
func (w *Worker) mayHaveBeenReloaded() bool {
	const firstLoad = 2 // the attempts of the create and of its driver
	return w.Attempt > firstLoad || w.NextSettings != nil
}

// Overrides returns the settings of a declared worker that a reload has changed. w must be from v.
func (v *View) Overrides(w *Worker) Overrides {
	if v.cluster.version < stateversion.WorkerOverrides && w.mayHaveBeenReloaded() {
		return Overrides{allSettings}
	}
	return w.overrides
}

// storeOverrides marks the declared workers whose reloads were not recorded, when the state version is raised.
func (s *State) storeOverrides() {
	for _, w := range valuesOf(&s.workers) {
		if !w.Declared() || !w.mayHaveBeenReloaded() {
			continue
		}
		next := w.Clone()
		next.overrides = Overrides{allSettings}
		if next.NextSettings != nil {
			next.NextSettings.overrides = next.overrides
		}
		s.workers.Set(next.ID, next)
		if next.State == WorkerLoading {
			s.loading.Set(next.ID, next)
		}
		s.workerBytes += next.size() - w.size()
	}
}
