package coordtest

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// Timing holds the durations of a World. Zero means the default in brackets.
type Timing struct {
	TTL          time.Duration // session TTL [10s]
	Renew        time.Duration // between keep-alives [2s]
	Margin       time.Duration // [1s]
	StopBudget   time.Duration // [1s]
	DrainTimeout time.Duration // [30s]
	KillTimeout  time.Duration // [5s]
	Latency      time.Duration // one-way delay of every message [none]
}

func (t Timing) ofNodes() protocol.Timing {
	return protocol.Timing{
		SessionTTL: cmp.Or(t.TTL, 10*time.Second), RenewInterval: cmp.Or(t.Renew, 2*time.Second),
		Margin: cmp.Or(t.Margin, time.Second), StopBudget: cmp.Or(t.StopBudget, time.Second),
		DrainTimeout: cmp.Or(t.DrainTimeout, 30*time.Second), KillTimeout: cmp.Or(t.KillTimeout, 5*time.Second),
		RaftTimeout: time.Second,
	}
}

// World is a cluster: a leader, which is its only voter, and the instances that have joined.
type World struct {
	timing  protocol.Timing
	cluster *fakecluster.Cluster
	leader  *fakecluster.Node
	nodes   atomic.Int32 // added so far

	mu        sync.Mutex
	quorum    chan struct{} // closed while there is a quorum
	instances []*Instance
	clients   []*Client
}

// New returns a cluster with a quorum and no instances. The caller must Close it.
func New(t Timing) *World {
	w := &World{timing: t.ofNodes(), cluster: &fakecluster.Cluster{Delay: t.Latency}, quorum: make(chan struct{})}
	w.leader = w.addNode(leaderProposer{w}, func(*protocol.Config) {})
	w.leader.Service.Holder.Leave(fsm.ErrClosing) // it opens no session
	w.commit(&fsm.InitCluster{ClusterId: "coordtest", Version: fsm.Version})
	w.leader.Start()
	w.RestoreQuorum()
	return w
}

// addNode adds a node whose commands go through p.
func (w *World) addNode(p lease.Proposer, configure func(*protocol.Config)) *fakecluster.Node {
	m := fakecluster.Member{Index: int(w.nodes.Add(1)), Boot: 1, Learner: w.leader != nil, Proposer: p}
	return w.cluster.Add(m, func(_ int, cfg *protocol.Config) {
		cfg.Timing = w.timing
		configure(cfg)
	})
}

// Close stops all instances, clients and timers.
func (w *World) Close() {
	w.mu.Lock()
	instances, clients := w.instances, w.clients
	w.mu.Unlock()
	for _, c := range clients {
		c.Stop()
	}
	for _, i := range instances {
		i.Crash()
		i.leaving.Wait()
	}
	w.leader.Halt()
}

// View returns the leader's replica.
func (w *World) View() *fsm.View { return w.leader.Machine.View() }

// Entries returns the length of the log.
func (w *World) Entries() int {
	w.cluster.Mu.Lock()
	defer w.cluster.Mu.Unlock()
	return len(w.cluster.Log)
}

// LoseQuorum suspends all commits, keep-alives and expiries.
func (w *World) LoseQuorum() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if syncutil.IsClosed(w.quorum) {
		w.quorum = make(chan struct{})
		w.cluster.Depose(w.leader)
	}
}

// RestoreQuorum starts a new term, in which every session gets a full TTL.
func (w *World) RestoreQuorum() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !syncutil.IsClosed(w.quorum) {
		w.cluster.Elect(0)
		w.awaitServing()
		close(w.quorum)
	}
}

// awaitServing waits, without letting time pass, until the leader answers keep-alives. A refused one
// would be repeated after a random delay.
func (w *World) awaitServing() {
	probe := &nodepb.KeepAliveRequest{SessionIds: []string{"none"}}
	for {
		if _, err := w.leader.Service.HandleKeepAlive(context.Background(), transport.Identity{}, probe); err == nil {
			return
		}
		runtime.Gosched()
	}
}

// awaitQuorum returns a channel that is closed while there is a quorum.
func (w *World) awaitQuorum() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.quorum
}

func (w *World) hasQuorum() bool { return syncutil.IsClosed(w.awaitQuorum()) }

// Propose commits one command at the leader, as for an operator.
func (w *World) Propose(op fsm.Op) (*fsm.Result, error) {
	if !w.hasQuorum() {
		return nil, fsm.ErrNoQuorum
	}
	if err := fsm.Check(op, fsm.Version); err != nil {
		return &fsm.Result{Code: uint32(fsm.CodeOf(err)), Message: err.Error()}, nil
	}
	return w.commit(op)[0], nil
}

// Batch commits commands in one entry, so that no replica shows an intermediate state.
func (w *World) Batch(ops ...fsm.Op) { w.commit(ops...) }

// commit applies one entry to the leader and all reachable replicas.
func (w *World) commit(ops ...fsm.Op) []*fsm.Result {
	var commands []*fsm.Command
	for _, op := range ops {
		commands = append(commands, fsm.NewCommand(op))
	}
	// Without a node ID the state knows no other node, so a free singleton is granted at once.
	data, err := fsm.EncodeBatch(&fsm.Batch{Proposals: []*fsm.Proposal{{Commands: commands}}})
	if err != nil {
		panic(fmt.Sprintf("coordtest: a command cannot be encoded: %v", err))
	}
	results := w.cluster.Append(fsm.AppendStamp(data, time.Now().UnixNano())).Proposals[0].Results
	// A node's leader lets the suspects of a crash wait for its voters, and a World has none to lose.
	if _, resumed := ops[0].(*fsm.ResumeSuspects); !resumed {
		if search := w.View().CrashSearch(); search.Waits() {
			w.commit(&fsm.ResumeSuspects{Term: w.leader.Term(), Revision: search.Revision})
		}
	}
	return results
}

// leaderProposer commits the leader's own commands.
type leaderProposer struct{ w *World }

func (p leaderProposer) Propose(_ context.Context, op fsm.Op, _ ...propose.Option) (*fsm.Result, error) {
	if _, times := op.(*fsm.RecordRuns); times {
		return &fsm.Result{}, nil
	}
	return nil, fsm.ErrClosing
}

func (p leaderProposer) CommitAsLeader(_ context.Context, term uint64, ops ...fsm.Op) ([]*fsm.Result, error) {
	if current, leads := p.w.leader.Leading(); !leads || current != term {
		return nil, fsm.ErrNoQuorum
	}
	return p.w.commit(ops...), nil
}

// Join adds an instance and waits for its session, unless there is no quorum.
func (w *World) Join(name string) *Instance { return w.start(name, 1, false) }

// Restart crashes a and starts a new instance on the same node. If proved is true, the restart
// proves that the former process is dead, so the entry that opens the new session ends the
// former one.
func (w *World) Restart(a *Instance, proved bool) *Instance {
	a.Crash()
	return w.start(a.name, a.boot+1, proved)
}

func (w *World) start(name string, boot uint64, proved bool) *Instance {
	i := newInstance(w, name, boot, proved)
	w.mu.Lock()
	w.instances = append(w.instances, i)
	w.mu.Unlock()
	i.node.Start()
	if w.hasQuorum() {
		_, _ = i.Holder().Session(i.life)
	}
	return i
}

// Drain drains an instance, as an operator would. Undrain reverses it.
func (w *World) Drain(instanceID string) error   { return w.mark(instanceID, fsm.MarkDrain) }
func (w *World) Undrain(instanceID string) error { return w.mark(instanceID, fsm.MarkUndrain) }

// Cordon cordons an instance, as an operator would. Uncordon reverses it.
func (w *World) Cordon(instanceID string) error   { return w.mark(instanceID, fsm.MarkCordon) }
func (w *World) Uncordon(instanceID string) error { return w.mark(instanceID, fsm.MarkUncordon) }

func (w *World) mark(instanceID string, m fsmpb.Mark) error {
	return w.must(&fsm.MarkInstance{InstanceId: instanceID, Mark: m, By: "test"})
}

// Revoke revokes the current lease on key.
func (w *World) Revoke(key string) error {
	l, ok := w.View().Lease(key)
	if !ok {
		return fsm.ErrNotFound
	}
	return w.must(&fsm.Revoke{Key: key, Token: l.Token, By: "test", Reason: "test"})
}

// must is like Propose, but returns a refusal as an error.
func (w *World) must(op fsm.Op) error {
	res, err := w.Propose(op)
	if err == nil {
		err = fsm.ResultErr(res)
	}
	return err
}
