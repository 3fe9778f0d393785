package fsm_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// The model test covers the transitions. This one covers the limits.
func TestWorkerSettings_Limits(t *testing.T) {
	change := func(c *fsmpb.WorkerSettingsChange) *fsm.ReloadWorker {
		return &fsm.ReloadWorker{WorkerId: workerID("x"), Settings: c}
	}
	half := func(key string) []*fsmpb.Label {
		return fsm.LabelsOf(map[string]string{key: strings.Repeat("x", fsm.MaxWorkerArgBytes/2)})
	}
	for want, c := range map[string]*fsmpb.WorkerSettingsChange{
		"restart is unknown": {Restart: "sometimes"},
		"not valid JSON":     {SetConfig: true, Config: []byte("{")},
		"set_args":           {Args: []string{"x"}},
		"equals sign":        {UnsetEnv: []string{"A=1"}},
		"both set and unset": {Env: half("A"), UnsetEnv: []string{"A"}},
		"257 variables":      {UnsetEnv: make([]string, 257)},
	} {
		if err := fsm.Check(change(c), 14); !errors.Is(err, fsm.ErrInvalidArgument) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	// The limit applies to the result of a change.
	l := newWorkerLog(t)
	l.create("x", false)
	l.finish("x", true)
	l.done(&fsm.SetVersion{Version: 13})
	l.refused(change(&fsmpb.WorkerSettingsChange{Env: half("A")}), fsm.ErrWrongState)
	l.done(&fsm.SetVersion{Version: 14})
	l.done(change(&fsmpb.WorkerSettingsChange{Env: half("A")}))
	l.finish("x", true)
	l.refused(change(&fsmpb.WorkerSettingsChange{Env: half("B")}), fsm.ErrInvalidArgument)
	l.done(change(&fsmpb.WorkerSettingsChange{Env: half("B"), UnsetEnv: []string{"A"}}))
}

// A worker runs after a successful reload, whether it failed before the reload or during it.
func TestWorker_ReloadStartsAFailedWorker(t *testing.T) {
	for version, want := range map[uint32]fsm.WorkerState{13: fsm.WorkerStopped, 14: fsm.WorkerRunning} {
		for first := range 2 {
			l := newWorkerLog(t)
			l.done(&fsm.SetVersion{Version: version})
			l.create("x", true)
			l.finish("x", true)
			l.runner("a", "exec")
			ops := []fsm.Op{
				&fsm.FinishRun{WorkerId: workerID("x"), Token: l.runs("x", "a"), Attempt: l.loaded("x"), ErrorType: "exited"},
				&fsm.ReloadWorker{WorkerId: workerID("x")},
			}
			l.done(ops[first])
			l.done(ops[1-first])
			l.finish("x", true)
			if got := l.worker("x").State; got != want {
				t.Errorf("version %d, %T first: the worker is %v, want %v", version, ops[first], got, want)
			}
		}
	}
}
