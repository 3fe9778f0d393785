package rafttransport

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// fakeRaft is a termSource with a settable state, term, commit index and configuration.
type fakeRaft struct {
	commit, last, term uint64
	state              raft.RaftState
	config             fakeConfiguration
}

type fakeConfiguration struct {
	raft.IndexFuture
	servers []raft.Server
}

func (c fakeConfiguration) Configuration() raft.Configuration {
	return raft.Configuration{Servers: c.servers}
}

func (r *fakeRaft) CommitIndex() uint64   { return r.commit }
func (r *fakeRaft) LastIndex() uint64     { return max(r.last, r.commit) }
func (r *fakeRaft) CurrentTerm() uint64   { return r.term }
func (r *fakeRaft) State() raft.RaftState { return r.state }

func (r *fakeRaft) GetConfiguration() raft.ConfigurationFuture { return r.config }

// ack makes peer b acknowledge the entries up to index in a term.
func ack(p *Transport, term, index, sentCommit uint64) {
	q := &raft.AppendEntriesRequest{
		Term: term, PrevLogEntry: index - 1, PrevLogTerm: term, LeaderCommitIndex: sentCommit,
		Entries: []*raft.Log{{Index: index, Term: term}},
	}
	p.recordSend("b", q)
	p.recordResponse("b", "b", q, &raft.AppendEntriesResponse{Term: term, Success: true}, false)
}

// Node a leads term 1, in which b acknowledges entry 10. Another leader overwrites b's log in
// term 2. When a leads term 3, it must not send b a commit index based on the progress of term
// 1, because b would commit the other leader's entries.
func TestCommitNotice_IgnoresAcksOfEarlierTerm(t *testing.T) {
	r := &fakeRaft{commit: 10, term: 1, state: raft.Leader}
	p := New("a", nil, nil)
	p.Bind(r)
	ack(p, 1, 10, 5)
	r.term = 3
	if due := p.dueNotices(); len(due) != 0 {
		t.Fatalf("notices %v in term 3 are based on an acknowledgement of term 1", due)
	}
	if _, ok := p.Acked("b"); ok {
		t.Error("b counts as caught up in term 3 based on an acknowledgement of term 1")
	}
	// Control: the same progress does cause a notice in its own term.
	r.term = 1
	due := p.dueNotices()
	if q := due["b"].q; q == nil || q.Term != 1 || q.PrevLogEntry != 10 || q.PrevLogTerm != 1 || q.LeaderCommitIndex != 10 || len(q.Entries) != 0 {
		t.Fatalf("notice in the same term: %+v", q)
	}
	// An acknowledgement in term 3 discards all earlier progress.
	r.term, r.commit = 3, 12
	p2 := New("a", nil, nil)
	p2.Bind(r)
	ack(p2, 1, 20, 5)
	q := &raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 11, PrevLogTerm: 2, Entries: []*raft.Log{{Index: 12, Term: 3}}}
	p2.recordResponse("c", "c", q, &raft.AppendEntriesResponse{Term: 3, Success: true}, false)
	if due := p2.dueNotices(); len(due) != 1 || due["c"].q == nil {
		t.Fatalf("after c's response in term 3, notices are %v, want c only", due)
	}
}

// A notice is sent only by a leader, only for an index that the peer has acknowledged, only
// once, and not while another notice to that peer is in flight.
func TestCommitNotice_OnlyWhenDue(t *testing.T) {
	r := &fakeRaft{commit: 10, term: 1, state: raft.Leader}
	p := New("a", nil, nil)
	p.Bind(r)
	for _, c := range []struct {
		name string
		do   func()
		want int
	}{
		{"nothing acknowledged", func() {}, 0},
		{"behind the commit index", func() { ack(p, 1, 9, 0) }, 0},
		{"reached it as a follower", func() { ack(p, 1, 10, 0); r.state = raft.Follower }, 0},
		{"reached it as leader", func() { r.state = raft.Leader }, 1},
		{"already sent", func() {}, 0},
		{"a notice is in flight", func() { r.commit = 11; ack(p, 1, 11, 0) }, 0},
		{"free again", func() { p.progress["b"].noticeInFlight = false }, 1},
		{"a regular append carried the index", func() { p.progress["b"].noticeInFlight = false; r.commit = 12; ack(p, 1, 12, 12) }, 0},
		{"refused append", func() {
			r.commit = 13
			q := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 13, PrevLogTerm: 1}
			p.recordResponse("b", "b", q, &raft.AppendEntriesResponse{Term: 1}, false)
		}, 0},
		{"response with a newer term", func() {
			q := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 13, PrevLogTerm: 1}
			p.recordResponse("b", "b", q, &raft.AppendEntriesResponse{Term: 2, Success: true}, false)
		}, 0},
	} {
		c.do()
		if got := len(p.dueNotices()); got != c.want {
			t.Errorf("%s: %d due, want %d", c.name, got, c.want)
		}
	}
}

// Heartbeats are spaced out for a peer that responds. They are not delayed for a peer that has
// not responded, or when raft is stopping.
func TestTransport_PacesHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New("a", nil, nil)
		p.heartbeatGap = 125 * time.Millisecond
		took := func() time.Duration {
			start := time.Now()
			p.pace("b")
			return time.Since(start)
		}
		if d := took(); d != 0 {
			t.Errorf("the first heartbeat was held for %v", d)
		}
		c := &contact{lastResponse: time.Now()}
		p.contact["b"] = c
		time.Sleep(50 * time.Millisecond)
		if d := took(); d != 75*time.Millisecond {
			t.Errorf("50 ms after a response a heartbeat was held for %v, want 75ms", d)
		}
		if d := took(); d != 0 {
			t.Errorf("125 ms after a response a heartbeat was held for %v", d)
		}
		c.lastResponse, c.lastFailure = time.Now(), time.Now()
		if d := took(); d != 0 {
			t.Errorf("after a failure a heartbeat was held for %v", d)
		}
		c.lastFailure = time.Time{}
		close(p.closing)
		if d := took(); d != 0 {
			t.Errorf("a heartbeat was held for %v although raft is stopping", d)
		}
	})
}

// Raft starts to replicate a configuration before GetConfiguration reports it, so the two can
// disagree about the peer's vote.
func TestTransport_WithholdsUncommittedConfiguration(t *testing.T) {
	const term, index = 3, 10
	voter := []raft.Server{{ID: "a"}, {ID: "b"}}
	learner := []raft.Server{{ID: "a"}, {ID: "b", Suffrage: raft.Nonvoter}}
	for _, c := range []struct {
		name              string
		entry, reported   []raft.Server
		entryTerm, commit uint64
		withheld          bool
	}{
		{"demotion", learner, learner, term, index - 1, true},
		{"demotion, not reported yet", learner, voter, term, index - 1, true},
		{"removal, not reported yet", voter[:1], voter, term, index - 1, true},
		{"promotion", voter, voter, term, index - 1, false},
		// Raft would ignore the acknowledgement of a peer that it does not count yet.
		{"promotion, not reported yet", voter, learner, term, index - 1, true},
		{"committed demotion", learner, learner, term, index, false},
		{"demotion from an earlier term", learner, learner, term - 1, index - 1, true},
		// A restarted leader does not know the commit index, and may need b to learn it.
		{"demotion from an earlier term, promoted since", learner, voter, term - 1, 0, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := New("a", nil, nil)
				p.Bind(&fakeRaft{commit: c.commit, term: term, state: raft.Leader, config: fakeConfiguration{servers: c.reported}})
				stop := time.AfterFunc(time.Second, func() { close(p.closing) })
				defer stop.Stop()
				err := p.awaitConfiguration("b", &raft.AppendEntriesRequest{Term: term, Entries: []*raft.Log{{
					Index: index, Term: c.entryTerm, Type: raft.LogConfiguration,
					Data: raft.EncodeConfiguration(raft.Configuration{Servers: c.entry}),
				}}})
				var want error
				if c.withheld {
					want = raft.ErrTransportShutdown // still waiting when the transport closed
				}
				if !errors.Is(err, want) {
					t.Errorf("got %v, want %v", err, want)
				}
			})
		})
	}
}

// hashicorp/raft#612.
func TestRaft_NoPipeline(t *testing.T) {
	if _, err := New("a", nil, nil).AppendEntriesPipeline("b", "b"); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
		t.Errorf("got %v", err)
	}
}

func TestAppendPart(t *testing.T) {
	q := &raft.AppendEntriesRequest{PrevLogEntry: 10, PrevLogTerm: 1, LeaderCommitIndex: 13}
	for i, size := range []int{500 << 10, 500 << 10, 3 << 20, 1} {
		q.Entries = append(q.Entries, &raft.Log{Index: 11 + uint64(i), Term: 2, Data: make([]byte, size)})
	}
	for offset, want := range map[int][4]uint64{0: {10, 1, 2, 12}, 2: {12, 2, 1, 13}, 3: {13, 2, 1, 13}} {
		p := appendPart(q, offset)
		if got := [4]uint64{p.PrevLogEntry, p.PrevLogTerm, uint64(len(p.Entries)), p.LeaderCommitIndex}; got != want {
			t.Errorf("offset %d: previous entry, its term, entries, commit index = %v, want %v", offset, got, want)
		}
	}
}
