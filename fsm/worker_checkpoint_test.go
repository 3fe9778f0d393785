package fsm_test

import (
	"encoding/hex"
	"fmt"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/workerid"
)

// checkpointWorker makes the session r run the worker x and write its checkpoint.
func (l *testLog) checkpointWorker(version uint32) (key string) {
	key = fsm.WorkerKey(workerID("x"))
	l.done(&fsm.SetVersion{Version: version})
	l.runner("r", "exec")
	l.create("x", true)
	l.finish("x", true)
	l.done(putCheckpoint(key, l.runs("x", "r"), 1, "first"))
	return key
}

func deletedWorkerLog(t *testing.T) *testLog {
	l := pausesLog(t)
	l.checkpointWorker(15)
	l.done(&fsm.DeleteWorker{WorkerId: workerID("x")})
	return l
}

func TestSnapshot_GoldenV15(t *testing.T) {
	golden(t, "snapshot/v15.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, deletedWorkerLog(t).state).View()))))
}

func TestDeleteWorker_DeletesItsCheckpoint(t *testing.T) {
	ends := map[string]func(l *testLog, key string){
		"release": func(l *testLog, key string) { l.done(&fsm.Release{Key: key, Token: l.token(key), SessionId: "r"}) },
		"expiry":  func(l *testLog, _ string) { l.done(&fsm.ExpireSession{SessionId: "r", Term: l.term}) },
		"revoke": func(l *testLog, key string) {
			l.done(&fsm.Revoke{Key: key, Token: l.token(key)})
			l.done(&fsm.FreeRevoked{Key: key, Token: l.token(key), Term: l.term})
		},
	}
	for name, end := range ends {
		for _, version := range []uint32{14, 15} {
			check := func(t *testing.T, l *testLog, key string) {
				v := l.state.View()
				if _, kept := v.Checkpoint(key); kept != (version == 14) {
					t.Errorf("the checkpoint is kept: %v", kept)
				}
				reload(t, l.state) // compares the usage
			}
			t.Run(fmt.Sprintf("version %d, after the %s", version, name), func(t *testing.T) {
				l := newTestLog(t)
				key := l.checkpointWorker(version)
				end(l, key)
				l.done(&fsm.DeleteWorker{WorkerId: workerID("x")})
				check(t, l, key)
			})
			t.Run(fmt.Sprintf("version %d, before the %s", version, name), func(t *testing.T) {
				l := newTestLog(t)
				key := l.checkpointWorker(version)
				l.done(&fsm.DeleteWorker{WorkerId: workerID("x")})
				if _, ok := l.state.View().Checkpoint(key); !ok {
					t.Error("the run that is stopping cannot read its checkpoint")
				}
				l.done(putCheckpoint(key, l.token(key), 2, "last"))
				l.state = reload(t, l.state)
				end(l, key)
				check(t, l, key)
			})
		}
	}
}

func TestDeleteWorker_KeepsTheCheckpointOfADeclaredWorker(t *testing.T) {
	const id = "wqb43uchtrv6owjxqsi7m4xe3ai"
	if got := workerid.Declared("mailer"); got != id {
		t.Fatalf("the ID is %s, but releases derive %s", got, id)
	}
	l, key := newTestLog(t), fsm.WorkerKey(id)
	l.done(&fsm.SetVersion{Version: 15})
	l.open("a")
	l.done(&fsm.CreateWorker{WorkerId: id, Name: "mailer", Runtime: "func", Source: "mailer"})
	token := l.done(&fsm.Acquire{Key: key, SessionId: "a"}).Token
	l.done(putCheckpoint(key, token, 1, "progress"))
	l.done(&fsm.Release{Key: key, Token: token, SessionId: "a"})
	l.done(&fsm.DeleteWorker{WorkerId: id})
	if c, ok := l.state.View().Checkpoint(key); !ok || string(c.Value) != "progress" {
		t.Errorf("got %+v", c)
	}
}
