package fsm_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const clockFloor = 1_800_000_000_000_000 // microseconds in 2027

func (l *testLog) recover(r fsm.Recovery) {
	l.t.Helper()
	l.index += 2 // the last entry need not be a command
	r.ClusterID, r.NodeID, r.Stamp = "c2", "n1", l.stamp
	if err := l.state.Recover(l.index, r); err != nil {
		l.t.Fatal(err)
	}
	l.state = reload(l.t, l.state)
	l.term++
}

// recoveredLog has every field that state version 5 added to snapshots.
func recoveredLog(t testing.TB) *testLog {
	l := richLog(t)
	l.recover(fsm.Recovery{TokenFloor: clockFloor})
	return l
}

func TestInitCluster_TokenFloor(t *testing.T) {
	for floor, want := range map[uint64]uint64{0: 1<<40 + 1, 5: 1<<40 + 1, 2 << 40: 2<<40 + 1, clockFloor: clockFloor + 1} {
		l := &testLog{t: t, state: fsm.NewState(), term: 1}
		l.refused(&fsm.InitCluster{ClusterId: "c1", Version: 4, TokenFloor: clockFloor}, fsm.ErrInvalidArgument)
		l.refused(&fsm.InitCluster{ClusterId: "c1", Version: 5, TokenFloor: 1 << 53}, fsm.ErrInvalidArgument)
		l.done(&fsm.InitCluster{ClusterId: "c1", Version: 5, TokenFloor: floor})
		l.state = reload(t, l.state)
		l.open("a")
		if got := l.done(&fsm.Acquire{Key: "k", SessionId: "a"}).Token; got != want || l.state.View().Cluster().Generation != 1 {
			t.Errorf("floor %d: token %d in generation %d, want %d in 1", floor, got, l.state.View().Cluster().Generation, want)
		}
	}
}

func TestRecover_BarsGrants(t *testing.T) {
	l := recoveredLog(t)
	v := l.state.View()
	want := fsm.Cluster{ID: "c2", Generation: 2, Version: 5, LeaderTerm: 3, MaxSessionTTL: time.Minute, GrantBar: time.Minute}
	want.GrantBarReason = "the cluster was recovered and grants no lease until a leader has served for 1m0s, because former holders may still be running"
	if v.Cluster() != want || v.SessionCount() != 0 {
		t.Fatalf("%+v with %d sessions, want %+v with none", v.Cluster(), v.SessionCount(), want)
	}
	var left []string
	for lease := range v.Leases("", "") {
		left = append(left, lease.Key+" "+lease.State.String())
	}
	if !slices.Equal(left, []string{"k1 barred", "k3 barred"}) {
		t.Errorf("leases %q, want only the lock delays", left)
	}

	l.open("x")
	l.refused(&fsm.Acquire{Key: "k2", SessionId: "x"}, fsm.ErrLeaseHeld)
	if msg := l.last.Proposals[0].Results[0].Message; !strings.Contains(msg, "was recovered") || !strings.Contains(msg, "1m0s") {
		t.Errorf("the refusal says %q", msg)
	}
	for _, key := range []string{"k1", "k2", "k3"} {
		if !l.done(&fsm.Acquire{Key: key, SessionId: "x", Wait: true}).Queued {
			t.Errorf("%s was granted", key)
		}
	}
	l.done(&fsm.MarkInstance{InstanceId: "i-x", Mark: fsm.MarkCordon})
	l.done(&fsm.MarkInstance{InstanceId: "i-x", Mark: fsm.MarkUncordon})
	l.done(&fsm.LiftBar{Key: "k3", Token: token(4), Term: l.term})
	if n := l.state.View().LeaseCount(); n != 1 {
		t.Fatalf("%d leases after an uncordon and the end of a lock delay, want the bar on k1 alone", n)
	}

	l.refused(&fsm.ResumeGrants{Term: l.term - 1}, fsm.ErrWrongState)
	l.done(&fsm.ResumeGrants{Term: l.term})
	for key, want := range map[string]uint64{"k1": token(1), "k2": clockFloor + 1, "k3": clockFloor + 2} {
		if got, _ := l.state.View().Lease(key); got == nil || got.Token != want {
			t.Errorf("%s: %+v, want token %d", key, got, want)
		}
	}
	l.refused(&fsm.ResumeGrants{Term: l.term}, fsm.ErrWrongState)
}

func TestRecover_AssumeDead(t *testing.T) {
	l := recoveredLog(t)
	l.recover(fsm.Recovery{TokenFloor: 7, AssumeDead: true}) // the clock has gone back
	if v := l.state.View(); v.LeaseCount() != 0 || v.Cluster().Generation != 3 {
		t.Errorf("%d leases in generation %d, want none in 3", v.LeaseCount(), v.Cluster().Generation)
	}
	l.open("x")
	if got := l.done(&fsm.Acquire{Key: "k1", SessionId: "x"}).Token; got != clockFloor+1 {
		t.Errorf("token %d, want %d", got, clockFloor+1)
	}
}

// No lease passes to a waiter or successor while the sessions end. State that does not depend
// on a session is kept.
func TestRecover_KeepsGroupsAndWorkers(t *testing.T) {
	for name, l := range map[string]*testLog{"groups": richGroupLog(t), "workers": richWorkerLog(t)} {
		before := l.state.View()
		l.recover(fsm.Recovery{TokenFloor: clockFloor})
		v := l.state.View()
		if v.GroupCount() == 0 || v.GroupCount() != before.GroupCount() || v.WorkerCount() != before.WorkerCount() || v.JobCount() != before.JobCount() {
			t.Errorf("%s: %d groups, %d workers and %d jobs are left", name, v.GroupCount(), v.WorkerCount(), v.JobCount())
		}
		events, _ := v.Events(fsm.AfterRevision(before.Revision()))
		for e := range events {
			if e.Type == fsm.EventLeaseGranted {
				t.Errorf("%s: %s was granted", name, e.Key)
			}
		}
	}
}

func TestRecover_BarsMoves(t *testing.T) {
	l := richGroupLog(t)
	l.recover(fsm.Recovery{})
	l.open("x")
	for g := range l.state.View().Groups() {
		l.done(&fsm.JoinGroup{Group: g.Name, SessionId: "x", All: true})
		for w := range g.Workloads("") {
			if w.Pause == nil {
				l.refused(&fsm.MoveWorkload{Group: g.Name, Workload: w.Key, ToInstance: "i-x"}, fsm.ErrWrongState)
				if msg := l.last.Proposals[0].Results[0].Message; !strings.Contains(msg, "was recovered") {
					t.Errorf("the refusal says %q", msg)
				}
				return
			}
		}
	}
	t.Fatal("no workload to move")
}

func TestSnapshot_GoldenV5(t *testing.T) {
	l := richLog(t)
	for _, key := range []string{"k6", "k7", "k8"} { // TestSnapshot_Golden wants five leases in each file
		l.done(&fsm.Acquire{Key: key, SessionId: "c", LockDelayMs: 5000})
	}
	l.recover(fsm.Recovery{TokenFloor: clockFloor})
	l.open("x")
	l.done(&fsm.Acquire{Key: "k2", SessionId: "x", Wait: true})
	l.done(&fsm.RecordMember{NodeId: "n9", Change: fsm.MemberRemoved})
	golden(t, "snapshot/v5.golden", []byte(hex.Dump(snapshotBytes(t, l.state.View()))))
	for file, data := range dumps(t, "testdata/snapshot/v5.golden") {
		s, err := fsm.ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if v := s.View(); v.LastToken() != clockFloor || v.Cluster().GrantBar != time.Minute || v.WaiterCount("k2") != 1 {
			t.Errorf("%s: %+v, last token %d", file, v.Cluster(), v.LastToken())
		}
	}
}

// from applies a command with a sequence number.
func (l *testLog) from(node string, boot, seq uint64, op fsm.Op) *fsm.Result {
	cmd := fsm.NewCommand(op)
	cmd.Seq = seq
	return l.batch(&fsm.Proposal{NodeId: node, Boot: boot, Commands: []*fsm.Command{cmd}}).Proposals[0].Results[0]
}

// replace adds a node, has it hold a lease and removes it. Some nodes are removed
// before their session ends, propose afterwards, restart, or never propose as members.
func (l *testLog) replace(i int) {
	id := fmt.Sprintf("%04d", i)
	node, remove := "n-"+id, &fsm.RecordMember{NodeId: "n-" + id, Change: fsm.MemberRemoved}
	l.done(&fsm.RecordMember{NodeId: node, Change: fsm.MemberAdded})
	if i%4 == 0 {
		l.done(remove)
	}
	l.from(node, 1, 1, openNode(id))
	l.from(node, 1, 2, &fsm.Acquire{Key: "k", SessionId: id})
	if i%4 == 1 {
		l.done(remove)
	}
	l.done(&fsm.ExpireSession{SessionId: id, Term: l.term})
	if i%4 > 1 {
		l.done(remove)
	}
	if i%4 == 3 {
		l.from(node, 2, 1, &fsm.Revoke{Key: "k", Token: 1})
	}
}

func TestRemovedMembers_StateIsBounded(t *testing.T) {
	l := newTestLog(t)
	l.done(&fsm.SetVersion{Version: 5})
	records := func() (n int) { // without the two rings, which have a fixed size
		for _, r := range splitSnapshot(t, snapshotBytes(t, l.state.View())) {
			if r.GetEvent() == nil && r.GetLedger() == nil {
				n++
			}
		}
		return n
	}
	var early int
	for i := range 1000 {
		l.replace(i)
		if i == 199 {
			early = records()
		}
	}
	if late := records(); late != early {
		t.Errorf("%d records after 200 replacements, %d after 1000", early, late)
	}
}

func TestRemovedMembers_KeepSessionAndResults(t *testing.T) {
	l := newTestLog(t)
	l.done(&fsm.SetVersion{Version: 5})
	l.done(&fsm.RecordMember{NodeId: "idle", Change: fsm.MemberAdded})
	l.from("idle", 3, 1, &fsm.Revoke{Key: "k", Token: 1})
	l.done(&fsm.RecordMember{NodeId: "n-a", Change: fsm.MemberAdded})
	l.from("n-a", 1, 1, openNode("a"))
	acquire := &fsm.Acquire{Key: "held", SessionId: "a"}
	first := l.from("n-a", 1, 3, acquire)
	l.done(&fsm.RecordMember{NodeId: "n-a", Change: fsm.MemberRemoved})
	for i := range 300 {
		l.replace(i)
	}
	l.state = reload(t, l.state)
	if lease, ok := l.state.View().Lease("held"); !ok || lease.SessionID != "a" || l.state.View().ClientBoot("idle") != 3 {
		t.Fatalf("lease %+v of the removed node, boot %d of a member without a session", lease, l.state.View().ClientBoot("idle"))
	}
	l.done(&fsm.RecordMember{NodeId: "n-a", Change: fsm.MemberAdded})
	if again := l.from("n-a", 1, 3, acquire); again.Code != 0 || again.Token != first.Token {
		t.Errorf("the repeat got %v, the first try %v", again, first)
	}
	if late := l.from("n-a", 1, 2, &fsm.Acquire{Key: "other", SessionId: "a"}); late.Code != 0 {
		t.Errorf("a command that was in flight during the removal got %v", late)
	}
}

// A node that keeps running retries its commands in the new generation.
func TestRecover_InPlaceKeepsResults(t *testing.T) {
	for _, inPlace := range []bool{false, true} {
		l := richLog(t)
		put := func() {
			cmd := fsm.NewCommand(&fsm.PutGroup{Group: "retried"})
			cmd.Seq = 1
			l.index++
			l.state.Apply(l.index, l.term, &fsm.Batch{Proposals: []*fsm.Proposal{{NodeId: "survivor", Boot: 1, Commands: []*fsm.Command{cmd}}}})
		}
		l.done(&fsm.SetVersion{Version: fsm.Version})
		put()
		l.done(&fsm.DeleteGroup{Group: "retried"})
		l.recover(fsm.Recovery{InPlace: inPlace})
		put()
		if _, again := l.state.View().Group("retried"); again == inPlace {
			t.Errorf("InPlace %v: applied again: %v", inPlace, again)
		}
	}
}
