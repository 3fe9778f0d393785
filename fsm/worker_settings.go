package fsm

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// WorkerSettings are the fields of a [Worker] that a reload can change. They are immutable.
type WorkerSettings struct {
	Args    []string
	Env     []Label
	Config  []byte
	Restart string

	overrides Overrides
}

func (w *Worker) settings() *WorkerSettings {
	return &WorkerSettings{Args: w.Args, Env: w.Env, Config: w.Config, Restart: w.Restart, overrides: w.overrides}
}

// changed returns a copy of s with the change applied.
func (s WorkerSettings) changed(c *fsmpb.WorkerSettingsChange) (*WorkerSettings, error) {
	if c.SetArgs {
		s.Args = c.Args
	}
	if c.SetConfig {
		s.Config = bytes.Clone(c.Config)
	}
	env := make(map[string]string)
	for _, l := range slices.Concat(s.Env, labelsFrom(c.Env)) {
		env[l.Key] = l.Value
	}
	for _, key := range c.UnsetEnv {
		delete(env, key)
	}
	sorted := LabelsOf(env)
	s.Env, s.Restart = labelsFrom(sorted), cmp.Or(c.Restart, s.Restart)
	return &s, checkArgs(s.Args, sorted)
}

func checkSettingsChange(c *fsmpb.WorkerSettingsChange) error {
	if c == nil {
		return nil
	}
	if len(c.Args) > 0 && !c.SetArgs || len(c.Config) > 0 && !c.SetConfig {
		return invalid("settings", "may have args only with set_args, and config only with set_config")
	}
	if len(c.UnsetEnv) > MaxWorkerEnv {
		return invalid("unset_env", "has %d variables, at most %d are allowed", len(c.UnsetEnv), MaxWorkerEnv)
	}
	for _, key := range c.UnsetEnv {
		if err := checkEnvKey(key); err != nil {
			return err
		}
		if slices.ContainsFunc(c.Env, func(l *fsmpb.Label) bool { return l.GetKey() == key }) {
			return invalid("env", "cannot both set and unset %q", key)
		}
	}
	return first(checkRestart(c.Restart), checkArgs(c.Args, c.Env), checkConfig(c.Config))
}

func (s *WorkerSettings) size() int {
	if s == nil {
		return 0
	}
	n := len(s.Config)
	for _, a := range s.Args {
		n += len(a)
	}
	for _, l := range s.Env {
		n += len(l.Key) + len(l.Value)
	}
	for _, name := range s.overrides {
		n += len(name)
	}
	return n
}

func (s *WorkerSettings) record() *fsmpb.WorkerSettingsRecord {
	if s == nil {
		return nil
	}
	return &fsmpb.WorkerSettingsRecord{Args: s.Args, Env: wireLabels(s.Env), Config: s.Config, Restart: s.Restart, Overrides: s.overrides}
}

func workerSettingsFrom(r *fsmpb.WorkerSettingsRecord) *WorkerSettings {
	if r == nil {
		return nil
	}
	return &WorkerSettings{Args: r.Args, Env: labelsFrom(r.Env), Config: r.Config, Restart: r.Restart, overrides: r.Overrides}
}
