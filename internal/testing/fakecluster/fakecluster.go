package fakecluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/lease/readindex"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// Cluster replaces raft and the network with one shared log, elections that the test decides,
// and links that the test cuts. Everything above them is production code.
//
// Before and After, if set, are called before a request is sent and after its response
// arrives; an error fails the call.
type Cluster struct {
	T      testing.TB // for Must and OpenSession
	Mu     sync.Mutex
	Nodes  []*Node
	Log    []*raft.Log
	Cuts   map[[2]string]bool // messages in the direction {from, to} are lost
	Delay  time.Duration      // one-way latency
	Before func(from *Node, m transport.Method) error
	After  func(from *Node, m transport.Method) error
	// OnApply is called before an entry is appended. An error rejects the entry.
	OnApply func(n *Node, data []byte) error
	// OnCommit is called after an entry is applied. An error replaces the outcome.
	OnCommit func(n *Node, data []byte) error

	appending sync.Mutex // held while an entry is appended and applied
}

// Node is one member of the cluster. It implements protocol.Leadership and protocol.Caller.
// Cluster.Mu guards its fields.
type Node struct {
	Cluster     *Cluster
	ID          string
	Boot        uint64
	Clock       *clock.Fake
	Machine     *fsm.Machine
	Proposer    *propose.Proposer
	Reader      *readindex.Reader
	Service     lease.Service
	RaftTerm    uint64
	LeaderTerm  uint64 // the term in which it considers itself leader, or 0
	Serves      bool
	KnownLeader string
	change      chan struct{}
	learner     bool
	lag         time.Duration // how long after the leader its replica applies an entry
	lags        bool          // its replica applies nothing
	Behind      []*raft.Log   // entries that it has not applied
	applyMu     sync.Mutex
	Stop        context.CancelFunc
	stopServing context.CancelFunc
	done        sync.WaitGroup
}

// Timing is the timing of every node.
var Timing = protocol.Timing{
	SessionTTL: 6 * time.Second, RenewInterval: time.Second, Margin: time.Second, StopBudget: time.Second,
	RaftTimeout: 300 * time.Millisecond,
}

// Option changes the configuration of node i.
type Option func(i int, cfg *protocol.Config)

// New starts n nodes with the first as leader. Call it inside a synctest bubble.
func New(t testing.TB, n int, opts ...Option) *Cluster {
	t.Helper()
	c := &Cluster{T: t}
	for i := range n {
		c.AddNode(i, 1, opts...)
	}
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			n.Halt()
		}
	})
	c.Commit(fsm.NewCommand(&fsm.InitCluster{ClusterId: "test", Version: fsm.Version}))
	c.Elect(0)
	for _, n := range c.Nodes {
		n.Start()
	}
	return c
}

// AddNode adds voter i with the given boot number, without starting it. Its replica has applied the log.
func (c *Cluster) AddNode(i int, boot uint64, opts ...Option) *Node {
	return c.Add(Member{Index: i, Boot: boot}, opts...)
}

// Member describes a node for Add.
type Member struct {
	Index    int
	Boot     uint64
	Learner  bool
	Proposer lease.Proposer // commits the commands of its Service; nil means Node.Proposer
}

// Add is like AddNode, for any member.
func (c *Cluster) Add(m Member, opts ...Option) *Node {
	c.appending.Lock()
	defer c.appending.Unlock()
	i, boot := m.Index, m.Boot
	n := &Node{Cluster: c, ID: fmt.Sprintf("n%d", i), Boot: boot, learner: m.Learner, Clock: clock.NewFake(1, time.Duration(i+1)*time.Hour), change: make(chan struct{})}
	n.Machine = fsm.NewMachine(fsm.MachineOptions{OnApplied: func(o *fsm.Outcome) { n.Service.Applied(o) }})
	cfg := protocol.Config{
		Self:   protocol.Self{NodeID: n.ID, Boot: boot, Nonce: fmt.Sprintf("nonce%d", boot), InstanceID: fmt.Sprintf("host:%d:i%d", boot, i)},
		Timing: Timing, Clock: n.Clock, Machine: n.Machine, Raft: n, Peers: n, Log: slog.New(slog.DiscardHandler),
		Closing: context.Background(), ExplainNoLeader: func(err error) error { return err },
	}
	for _, o := range opts {
		o(i, &cfg)
	}
	if tc, ok := cfg.Clock.(*clock.Fake); ok {
		n.Clock = tc
	}
	n.Proposer, n.Reader = propose.New(cfg), readindex.NewReader(cfg)
	if m.Proposer == nil {
		m.Proposer = n.Proposer
	}
	n.Service = lease.NewService(cfg, m.Proposer, n.Reader)
	c.Mu.Lock()
	c.Nodes = append(c.Nodes, n)
	n.Behind = slices.Clone(c.Log)
	first := c.Nodes[0]
	c.Mu.Unlock()
	n.Follow(first)
	return n
}

// Follow gives n the term and the known leader of another node, and lets its replica catch up.
func (n *Node) Follow(other *Node) {
	n.Cluster.Mu.Lock()
	if n.RaftTerm != other.RaftTerm || n.KnownLeader != other.KnownLeader {
		n.RaftTerm, n.KnownLeader = other.RaftTerm, other.KnownLeader
		n.notifyLocked()
	}
	n.Cluster.Mu.Unlock()
	n.catchUp()
}

// Start runs the node's service.
func (n *Node) Start() {
	ctx, cancel := context.WithCancel(context.Background())
	n.Stop = cancel
	for _, run := range []func(context.Context) error{n.Proposer.Run, n.Reader.Verifier.Run, n.Reader.Run, n.Service.Run} {
		n.done.Go(func() { _ = run(ctx) })
	}
}

// Halt stops the node like a killed process, without notifying its peers.
func (n *Node) Halt() {
	n.Cluster.Mu.Lock()
	n.deposeLocked()
	n.Cluster.Mu.Unlock()
	if n.Stop != nil {
		n.Stop()
	}
	n.done.Wait()
}

func (c *Cluster) isCut(from, to string) bool { return c.Cuts[[2]string{from, to}] }

// SetCut cuts or restores the link in one direction.
func (c *Cluster) SetCut(cut bool, from, to *Node) {
	c.Mu.Lock()
	if c.Cuts == nil {
		c.Cuts = map[[2]string]bool{}
	}
	c.Cuts[[2]string{from.ID, to.ID}] = cut
	c.Mu.Unlock()
}

// Isolate cuts all links to and from n.
func (c *Cluster) Isolate(n *Node) { c.links(n, true) }

// Heal restores all links to and from n.
func (c *Cluster) Heal(n *Node) { c.links(n, false) }

func (c *Cluster) links(n *Node, cut bool) {
	c.Mu.Lock()
	nodes := slices.Clone(c.Nodes)
	c.Mu.Unlock()
	for _, o := range nodes {
		if o != n {
			c.SetCut(cut, n, o)
			c.SetCut(cut, o, n)
		}
	}
}

// Elect makes node i the leader of a new term, known to the nodes that it can reach.
func (c *Cluster) Elect(i int) *Node {
	c.Mu.Lock()
	n := c.Nodes[i]
	term := uint64(0)
	for _, o := range c.Nodes {
		term = max(term, o.RaftTerm)
	}
	term++
	for _, o := range c.Nodes {
		if o == n || !c.isCut(n.ID, o.ID) && !c.isCut(o.ID, n.ID) {
			o.deposeLocked()
			o.RaftTerm, o.KnownLeader = term, n.ID
			o.notifyLocked()
		}
	}
	n.LeaderTerm = term
	n.notifyLocked()
	c.Mu.Unlock()
	n.ApplyBehind()
	n.serve()
	return n
}

// serve starts the leader's tasks, as a real node does after its barrier.
func (n *Node) serve() {
	n.Cluster.Mu.Lock()
	defer n.Cluster.Mu.Unlock()
	if n.LeaderTerm == 0 || n.Serves {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	term := n.LeaderTerm
	n.stopServing = cancel
	n.Serves = true
	n.notifyLocked()
	n.done.Go(func() { _ = n.Service.Serve(ctx, term) })
}

func (n *Node) deposeLocked() {
	if n.LeaderTerm != 0 {
		n.LeaderTerm, n.Serves = 0, false
		if n.stopServing != nil {
			n.stopServing()
			n.stopServing = nil
		}
	}
	n.KnownLeader = ""
	n.notifyLocked()
}

func (n *Node) notifyLocked() {
	close(n.change)
	n.change = make(chan struct{})
}

// Depose makes n step down, which leaves the cluster without a leader.
func (c *Cluster) Depose(n *Node) {
	c.Mu.Lock()
	defer c.Mu.Unlock()
	n.deposeLocked()
	for _, o := range c.Nodes {
		if o.KnownLeader == n.ID {
			o.KnownLeader = ""
			o.notifyLocked()
		}
	}
}

// Commit applies commands as if the current leader had proposed them.
func (c *Cluster) Commit(commands ...*fsm.Command) *fsm.Outcome {
	c.T.Helper()
	data, err := fsm.EncodeBatch(&fsm.Batch{Proposals: []*fsm.Proposal{{NodeId: "test", Boot: 1, Commands: commands}}, Stamp: 1})
	if err != nil {
		c.T.Fatal(err)
	}
	return c.Append(data)
}

// Append appends an entry as if the first node had committed it in the latest term.
func (c *Cluster) Append(data []byte) *fsm.Outcome {
	c.Mu.Lock()
	first := c.Nodes[0]
	c.Mu.Unlock()
	return c.append(first, c.maxTerm(), data)
}

func (c *Cluster) maxTerm() (term uint64) {
	c.Mu.Lock()
	defer c.Mu.Unlock()
	for _, o := range c.Nodes {
		term = max(term, o.RaftTerm)
	}
	return max(1, term)
}

// append appends an entry and applies it on every reachable node that is not lagging.
func (c *Cluster) append(by *Node, term uint64, data []byte) *fsm.Outcome {
	c.appending.Lock()
	defer c.appending.Unlock()
	c.Mu.Lock()
	l := &raft.Log{Index: uint64(len(c.Log) + 1), Term: term, Type: raft.LogCommand, Data: data}
	c.Log = append(c.Log, l)
	for _, n := range c.Nodes {
		n.Behind = append(n.Behind, l)
	}
	nodes := slices.Clone(c.Nodes)
	c.Mu.Unlock()
	out := by.ApplyBehind()
	for _, n := range nodes {
		c.Mu.Lock()
		skip := n == by || n.lags || c.isCut(by.ID, n.ID)
		c.Mu.Unlock()
		if !skip {
			n.catchUp()
		}
	}
	return out
}

// catchUp applies the entries that are in the log now, after the node's lag.
func (n *Node) catchUp() {
	n.Cluster.Mu.Lock()
	lag, last := n.lag, uint64(len(n.Cluster.Log))
	n.Cluster.Mu.Unlock()
	if lag == 0 {
		n.applyThrough(last)
	} else {
		time.AfterFunc(lag, func() { n.applyThrough(last) })
	}
}

// ApplyBehind applies the entries that the node's replica lacks and returns the last outcome.
func (n *Node) ApplyBehind() *fsm.Outcome { return n.applyThrough(math.MaxUint64) }

func (n *Node) applyThrough(index uint64) (out *fsm.Outcome) {
	n.applyMu.Lock()
	defer n.applyMu.Unlock()
	n.Cluster.Mu.Lock()
	logs := n.Behind
	for len(logs) > 0 && logs[len(logs)-1].Index > index {
		logs = logs[:len(logs)-1]
	}
	n.Behind = n.Behind[len(logs):]
	n.Cluster.Mu.Unlock()
	for _, l := range logs {
		out = n.Machine.Apply(l).(*fsm.Outcome)
		if out.Err != nil {
			panic(fmt.Sprintf("node %s halted: %v", n.ID, out.Err))
		}
	}
	return out
}

// LagBy makes the node's replica apply further entries d after the leader.
func (n *Node) LagBy(d time.Duration) {
	n.Cluster.Mu.Lock()
	defer n.Cluster.Mu.Unlock()
	n.lag = d
}

// SetLag stops the node's replica from applying entries, or lets it catch up.
func (n *Node) SetLag(lags bool) {
	n.Cluster.Mu.Lock()
	n.lags = lags
	n.Cluster.Mu.Unlock()
	if !lags {
		n.ApplyBehind()
	}
}

// The methods from Term to Apply implement protocol.Leadership.

func (n *Node) Term() uint64 { n.Cluster.Mu.Lock(); defer n.Cluster.Mu.Unlock(); return n.RaftTerm }

func (n *Node) Committed() (uint64, error) { return n.Machine.View().Revision(), nil }

func (n *Node) Leading() (uint64, bool) {
	n.Cluster.Mu.Lock()
	defer n.Cluster.Mu.Unlock()
	return n.LeaderTerm, n.LeaderTerm != 0
}

func (n *Node) Serving() (uint64, bool) {
	n.Cluster.Mu.Lock()
	defer n.Cluster.Mu.Unlock()
	return n.LeaderTerm, n.Serves
}

func (n *Node) Leader() string {
	n.Cluster.Mu.Lock()
	defer n.Cluster.Mu.Unlock()
	return n.KnownLeader
}

func (n *Node) Voters() (ids []string) {
	n.Cluster.Mu.Lock()
	defer n.Cluster.Mu.Unlock()
	for _, o := range n.Cluster.Nodes {
		if !o.learner {
			ids = append(ids, o.ID)
		}
	}
	return ids
}

func (n *Node) Changed() <-chan struct{} {
	n.Cluster.Mu.Lock()
	defer n.Cluster.Mu.Unlock()
	return n.change
}

// Apply commits the entry if a majority is reachable in this node's term. Otherwise it waits
// until leadership is lost, as raft does.
func (n *Node) Apply(ctx context.Context, data []byte) (*fsm.Outcome, error) {
	for {
		votes, total := 1, len(n.Voters())
		n.Cluster.Mu.Lock()
		term, change := n.LeaderTerm, n.change
		for _, o := range n.Cluster.Nodes {
			if o != n && !o.learner && o.RaftTerm <= n.LeaderTerm && !n.Cluster.isCut(n.ID, o.ID) && !n.Cluster.isCut(o.ID, n.ID) {
				votes++
			}
		}
		hookBefore, hookAfter := n.Cluster.OnApply, n.Cluster.OnCommit
		n.Cluster.Mu.Unlock()
		if term == 0 {
			return nil, fsm.Errorf(fsm.CodeNoQuorum, "not the leader")
		}
		if hookBefore != nil {
			if err := hookBefore(n, data); err != nil {
				return nil, err
			}
		}
		if votes >= total/2+1 {
			out := n.Cluster.append(n, term, data)
			if hookAfter != nil {
				if err := hookAfter(n, data); err != nil {
					return nil, err
				}
			}
			return out, nil
		}
		select {
		case <-change:
			if now, ok := n.Leading(); !ok || now != term {
				return nil, fsm.Errorf(fsm.CodeUncertain, "leadership lost")
			}
		case <-ctx.Done():
			return nil, fsm.Errorf(fsm.CodeUncertain, "gave up: %v", context.Cause(ctx))
		}
	}
}

// Call implements protocol.Caller.
func (n *Node) Call(ctx context.Context, nodeID string, m transport.Method, req, resp proto.Message) error {
	var to *Node
	n.Cluster.Mu.Lock()
	for _, o := range n.Cluster.Nodes {
		if o.ID == nodeID {
			to = o
		}
	}
	n.Cluster.Mu.Unlock()
	if to == nil {
		return protocol.NotSent(errors.New("no such node"))
	}
	leg := func(from, to *Node) error {
		n.Cluster.Mu.Lock()
		cut, delay := n.Cluster.isCut(from.ID, to.ID), n.Cluster.Delay
		n.Cluster.Mu.Unlock()
		if cut {
			<-ctx.Done()
			return context.Cause(ctx)
		}
		if delay > 0 {
			select {
			case <-time.After(delay):
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		return ctx.Err()
	}
	n.Cluster.Mu.Lock()
	before, after := n.Cluster.Before, n.Cluster.After
	n.Cluster.Mu.Unlock()
	if before != nil {
		if err := before(n, m); err != nil {
			return err
		}
	}
	if err := leg(n, to); err != nil {
		return err
	}
	out, err := to.handle(ctx, transport.Identity{NodeID: n.ID, Boot: n.Boot}, m, proto.Clone(req))
	if lerr := leg(to, n); lerr != nil {
		return lerr
	}
	if after != nil {
		if err := after(n, m); err != nil {
			return err
		}
	}
	if err != nil {
		return &fsm.Error{Code: fsm.CodeOf(err), Message: err.Error()}
	}
	proto.Merge(resp, out)
	return nil
}

func (n *Node) handle(ctx context.Context, peer transport.Identity, m transport.Method, req proto.Message) (proto.Message, error) {
	switch m {
	case protocol.MethodPropose:
		return n.Proposer.Handle(ctx, protocol.SenderOf(peer), req.(*nodepb.ProposeRequest))
	case protocol.MethodKeepAlive:
		return n.Service.HandleKeepAlive(ctx, peer, req.(*nodepb.KeepAliveRequest))
	case protocol.MethodReportRuns:
		return n.Service.HandleReportRuns(ctx, peer, req.(*nodepb.RunReport))
	case protocol.MethodTerm:
		return n.Reader.Verifier.Handle(ctx, req.(*nodepb.TermRequest))
	case protocol.MethodReadIndex:
		return n.Reader.Handle(ctx, req.(*nodepb.ReadIndexRequest))
	}
	return nil, errors.New("no such method")
}

// Must proposes op and fails the test unless it succeeds.
func (n *Node) Must(op fsm.Op) *fsm.Result {
	n.Cluster.T.Helper()
	res, err := n.Proposer.Propose(context.Background(), op)
	if err == nil {
		err = fsm.ResultErr(res)
	}
	if err != nil {
		n.Cluster.T.Fatalf("%s: %T: %v", n.ID, op, err)
	}
	return res
}

// OpenSession waits for the node's session.
func (n *Node) OpenSession() string {
	n.Cluster.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	s, err := n.Service.Holder.Session(ctx)
	if err != nil {
		n.Cluster.T.Fatalf("%s: session: %v", n.ID, err)
	}
	return s.ID()
}

// Session returns a session of the node.
func (n *Node) Session(id string) *lease.Session { return n.Service.Holder.SessionByID(id) }

// Begin begins a run under the session of the grant or, if the replica lacks that, under an ended one.
func (n *Node) Begin(ctx context.Context, key string, token uint64) (*lease.Run, error) {
	if l, ok := n.Machine.View().Lease(key); ok && l.Token == token {
		return n.Session(l.SessionID).Begin(ctx, key, token)
	}
	return n.Session("").Begin(ctx, key, token)
}

// TimeoutIn returns a context that is done after d or at the end of the test.
func TimeoutIn(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// MustLease returns the lease on key from n's replica, or fails the test.
func MustLease(t *testing.T, n *Node, key string) *fsm.Lease {
	t.Helper()
	l, ok := n.Machine.View().Lease(key)
	if !ok {
		t.Fatalf("%s: no lease %s", n.ID, key)
	}
	return l
}

// Eventually polls ok for at most limit. It returns the time taken and whether ok became true.
func Eventually(limit time.Duration, ok func() bool) (time.Duration, bool) {
	began := time.Now()
	for !ok() {
		if time.Since(began) > limit {
			return time.Since(began), false
		}
		time.Sleep(time.Millisecond)
	}
	return time.Since(began), true
}
