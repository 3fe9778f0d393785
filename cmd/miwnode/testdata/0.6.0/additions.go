package main

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/fsm/fsmpb"
)

func init() {
	additions = append(additions, writer.addRetry, writer.addSpread, writer.addDeletedWorker, writer.pad)
}

// addRetry creates a schedule whose second attempt has failed. Its retry is pending, and so is a
// trigger that repeats an earlier due time.
func (w writer) addRetry(part, session string) {
	name := part + "-retry"
	schedules = append(schedules, fsm.Spec{Key: name, Weight: 1})
	hash, parts, err := fsm.NewCatalog(schedules)
	check(err)
	w.do(parts[0])
	w.do(&fsm.PutGroup{Group: fsm.SchedulesGroup, CatalogHash: hash, Settings: &fsmpb.GroupSettings{Assigner: "balanced"}})
	w.do(&fsm.JoinGroup{Group: fsm.SchedulesGroup, SessionId: session, Keys: []string{part, name}})
	w.do(&fsm.MoveWorkload{Group: fsm.SchedulesGroup, Workload: name, ToInstance: part + "-a"})
	l, _ := w.View().Lease(fsm.WorkloadKey(fsm.SchedulesGroup, name))

	const hour = 3600
	due := time.Now().Truncate(time.Hour).Unix()
	fail := &fsm.RecordJob{Key: l.Key, LeaseKey: l.Key, Token: l.Token, Outcome: fsm.OutcomeFailed, RetryAfterMs: hour * 1000}
	w.do(&fsm.DefineSchedule{Name: name, Token: l.Token, Expression: "@hourly", Zone: "UTC", Since: due - hour})
	w.do(&fsm.ClaimSchedule{Name: name, Token: l.Token, Kind: fsmpb.ClaimKind_CLAIM_KIND_DUE, Cursor: due - hour, Due: due})
	w.do(fail)
	w.do(&fsm.ClaimSchedule{Name: name, Token: l.Token, Kind: fsmpb.ClaimKind_CLAIM_KIND_RETRY, Cursor: due, Due: due})
	w.do(fail)
	w.do(&fsm.TriggerSchedule{Name: name, By: "operator", Due: due - 24*hour})
}

// addSpread creates a singleton that has failed on one of three replicas. The second one holds it
// now. The third has other work and was passed over, and the first waits again.
func (w writer) addSpread(name, _ string) {
	acquire := func(replica, key string) (session string, token uint64) {
		sum := sha256.Sum256([]byte(name + replica))
		session = w.do(&fsm.OpenSession{
			SessionId: fmt.Sprintf("%x", sum[:16]), TtlMs: 60_000, Name: name + replica,
			InstanceId: name + replica, NodeId: name + replica, Boot: 1, Nonce: "nonce",
		}).SessionId
		return session, w.do(&fsm.Acquire{Key: name + key, SessionId: session, Holder: "runner-spread-1", Wait: true}).Token
	}
	first, token := acquire("-first", "-spread")
	acquire("-second", "-spread")
	acquire("-third", "-spread-other")
	acquire("-third", "-spread")
	w.do(&fsm.Release{Key: name + "-spread", Token: token, SessionId: first, Failure: "exit status 1"})
	acquire("-first", "-spread")
}

// addDeletedWorker deletes a worker whose run has a checkpoint and has yet to stop.
func (w writer) addDeletedWorker(name, session string) {
	id := "w" + name + strings.Repeat("d", 26-len(name))
	w.do(&fsm.CreateWorker{WorkerId: id, Name: name + "-deleted", Runtime: "exec", Source: "sha256:" + strings.Repeat("0", 64), Start: true})
	driver := w.do(&fsm.Acquire{Key: fsm.LoadKey(id), SessionId: session}).Token
	attempt := w.do(&fsm.BeginLoad{WorkerId: id, Token: driver}).Token
	w.do(&fsm.FinishLoad{WorkerId: id, Attempt: attempt, Ok: true, Sha256: strings.Repeat("0", 64), Size: 1, Tries: 1})
	w.do(&fsm.MoveWorkload{Group: fsm.WorkersGroup, Workload: id, ToInstance: name + "-a"})
	run, _ := w.View().Lease(fsm.WorkerKey(id))
	w.do(&fsm.PutCheckpoint{Key: run.Key, Token: run.Token, Sequence: 1, Value: []byte("last")})
	w.do(&fsm.DeleteWorker{WorkerId: id, By: "operator"})
}
