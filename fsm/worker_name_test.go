package fsm_test

import (
	"encoding/hex"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func namedWorker(id, name string) *fsm.CreateWorker {
	return &fsm.CreateWorker{WorkerId: workerID(id), Name: name, Runtime: "exec", Source: "./w"}
}

// sharedNameLog has two workers of one name from version 15, in a cluster at version 16.
func sharedNameLog(t *testing.T) *testLog {
	l := deletedWorkerLog(t)
	l.done(namedWorker("m", "sync"))
	l.done(namedWorker("n", "sync"))
	l.done(&fsm.SetVersion{Version: 16})
	return l
}

func TestSnapshot_GoldenV16(t *testing.T) {
	golden(t, "snapshot/v16.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, sharedNameLog(t).state).View()))))
}

func TestCreateWorker_RefusesANameInUse(t *testing.T) {
	l := sharedNameLog(t)
	l.state = reload(t, l.state)
	before := l.state.View().WorkerCount()
	for _, id := range []string{"m", "n"} {
		l.refused(namedWorker("c", "sync"), fsm.ErrAlreadyExists)
		l.done(&fsm.DeleteWorker{WorkerId: workerID(id)})
	}
	l.done(namedWorker("d", "Sync"))
	l.accept(withKey(fsm.NewCommand(namedWorker("c", "sync")), "retried"))
	l.accept(withKey(fsm.NewCommand(namedWorker("e", "sync")), "retried"))
	if got := l.state.View().WorkerCount(); got != before {
		t.Errorf("there are %d workers, want %d", got, before)
	}
}
