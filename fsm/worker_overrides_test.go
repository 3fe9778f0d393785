package fsm_test

import (
	"encoding/hex"
	"slices"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/shared/workerid"
)

// loadDeclared takes the steps of a driver.
func (l *testLog) loadDeclared(name string, ok bool) {
	id := workerid.Declared(name)
	token := l.done(&fsm.Acquire{Key: fsm.LoadKey(id), SessionId: "driver"}).Token
	finish := &fsm.FinishLoad{WorkerId: id, Attempt: l.done(&fsm.BeginLoad{WorkerId: id, Token: token}).Token, Ok: ok, Tries: 1}
	if !ok {
		finish.ErrorType = "source_not_found"
	}
	l.done(finish)
	l.done(&fsm.Release{Key: fsm.LoadKey(id), SessionId: "driver", Token: token})
}

func (l *testLog) reloadDeclared(name string, c *fsmpb.WorkerSettingsChange) {
	l.done(&fsm.ReloadWorker{WorkerId: workerid.Declared(name), Settings: c})
}

func (l *testLog) wantOverrides(name string, want ...string) {
	l.t.Helper()
	v := reload(l.t, l.state).View()
	w, _ := v.Worker(workerid.Declared(name))
	if got := v.Overrides(w); !slices.Equal(got, want) {
		l.t.Errorf("%s has the overrides %q, want %q", name, got, want)
	}
}

// overridesLog has declared workers that were reloaded before, during and after the raise to version 17.
func overridesLog(t testing.TB) *testLog {
	l := newWorkerLog(t)
	l.done(&fsm.SetVersion{Version: 16})
	l.open("driver")
	for _, name := range []string{"before", "during", "after", "never"} {
		l.done(&fsm.CreateWorker{WorkerId: workerid.Declared(name), Name: name, Runtime: "func", Source: name, Args: []string{"v1"}})
		l.loadDeclared(name, true)
	}
	args := &fsmpb.WorkerSettingsChange{SetArgs: true, Args: []string{"v1"}}
	l.reloadDeclared("before", args)
	l.loadDeclared("before", true)
	l.wantOverrides("before", "*")
	l.reloadDeclared("during", args)
	l.done(&fsm.SetVersion{Version: 17})
	l.reloadDeclared("after", args)
	l.loadDeclared("after", true)
	l.reloadDeclared("after", &fsmpb.WorkerSettingsChange{Env: fsm.LabelsOf(map[string]string{"A": "1"}), UnsetEnv: []string{"B"}})
	return l
}

func TestSnapshot_GoldenV17Overrides(t *testing.T) {
	golden(t, "snapshot/v17_overrides.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, overridesLog(t).state).View()))))
}

func TestWorker_Overrides(t *testing.T) {
	l := overridesLog(t)
	l.wantOverrides("before", "*")
	l.loadDeclared("during", true)
	l.wantOverrides("during", "*")

	l.loadDeclared("after", false)
	l.wantOverrides("after", "args")
	l.reloadDeclared("after", &fsmpb.WorkerSettingsChange{SetConfig: true, Restart: fsm.RestartAlways})
	l.loadDeclared("after", true)
	l.wantOverrides("after", "args", "config", "env.A", "env.B", "restart")

	l.reloadDeclared("never", nil)
	l.loadDeclared("never", true)
	l.wantOverrides("never")
}
