package fakecluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/session"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// Cluster stands in for raft and the network: one log, elections by the
// test's word, links that the test cuts. Everything above is the real thing.
type Cluster struct {
	T      testing.TB
	Mu     sync.Mutex
	Nodes  []*Node
	Log    []*raft.Log
	Cuts   map[[2]string]bool // from, to: what goes that way is lost
	Delay  time.Duration      // of each leg
	Before func(from *Node, m transport.Method) error
	After  func(from *Node, m transport.Method) error
	// OnApply is asked before an entry is appended: it may refuse it.
	OnApply func(n *Node, data []byte) error
	// OnCommit is asked after an entry is applied: its error hides the outcome.
	OnCommit func(n *Node, data []byte) error
}

// Node is one member; its fields are under the cluster's mu.
type Node struct {
	Cluster     *Cluster
	ID          string
	Boot        uint64
	Clock       *clock.Fake
	Machine     *fsm.Machine
	Service     session.Service
	RaftTerm    uint64 // raft's term
	LeaderTerm  uint64 // term in which it believes to lead
	Serves      bool
	KnownLeader string // leader
	change      chan struct{}
	lags        bool        // its copy does not move
	Behind      []*raft.Log // what it has not applied
	applyMu     sync.Mutex
	Stop        context.CancelFunc
	stopServing context.CancelFunc
	done        sync.WaitGroup
}

// Timing is the bench of the scenarios: T 6 s, renewal 1 s, margin 1 s.
var Timing = consensus.Timing{
	SessionTTL: 6 * time.Second, RenewInterval: time.Second, Margin: time.Second, StopBudget: time.Second,
	RaftTimeout: 300 * time.Millisecond,
}

type Option func(i int, cfg *consensus.Config)

// New starts n nodes, the first of which leads, in a bubble.
func New(t testing.TB, n int, opts ...Option) *Cluster {
	t.Helper()
	c := &Cluster{T: t, Cuts: map[[2]string]bool{}}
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

func (c *Cluster) AddNode(i int, boot uint64, opts ...Option) *Node {
	n := &Node{Cluster: c, ID: fmt.Sprintf("n%d", i), Boot: boot, Clock: clock.NewFake(1, time.Duration(i+1)*time.Hour), change: make(chan struct{})}
	n.Machine = fsm.NewMachine(fsm.MachineOptions{OnApplied: func(o *fsm.Outcome) { n.Service.Applied(o) }})
	cfg := consensus.Config{
		Self:   consensus.Self{NodeID: n.ID, Boot: boot, Nonce: fmt.Sprintf("nonce%d", boot), InstanceID: fmt.Sprintf("host:%d:i%d", boot, i)},
		Timing: Timing, Clock: n.Clock, Machine: n.Machine, Raft: n, Peers: n,
	}
	for _, o := range opts {
		o(i, &cfg)
	}
	if tc, ok := cfg.Clock.(*clock.Fake); ok {
		n.Clock = tc
	}
	n.Service = session.NewService(cfg)
	c.Mu.Lock()
	defer c.Mu.Unlock()
	c.Nodes = append(c.Nodes, n)
	return n
}

func (n *Node) Start() {
	ctx, cancel := context.WithCancel(context.Background())
	n.Stop = cancel
	n.done.Go(func() { _ = n.Service.Run(ctx) })
}

// Halt ends the node as a killed process would: nobody is told.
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

func (c *Cluster) SetCut(cut bool, from, to *Node) {
	c.Mu.Lock()
	c.Cuts[[2]string{from.ID, to.ID}] = cut
	c.Mu.Unlock()
}

// Isolate cuts n off from all others, heal undoes it.
func (c *Cluster) Isolate(n *Node) { c.links(n, true) }
func (c *Cluster) Heal(n *Node)    { c.links(n, false) }

func (c *Cluster) links(n *Node, cut bool) {
	for _, o := range c.Nodes {
		if o != n {
			c.SetCut(cut, n, o)
			c.SetCut(cut, o, n)
		}
	}
}

// Elect makes node i the leader of a new term of all it can reach.
func (c *Cluster) Elect(i int) *Node {
	n := c.Nodes[i]
	c.Mu.Lock()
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

// serve is what leader.go does after the barrier.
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

// Depose ends the reign of n; nobody leads then.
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

// Commit applies commands as if the present leader had proposed them.
func (c *Cluster) Commit(commands ...*fsm.Command) *fsm.Outcome {
	c.T.Helper()
	data, err := fsm.EncodeBatch(&fsm.Batch{Proposals: []*fsm.Proposal{{NodeId: "test", Boot: 1, Commands: commands}}, Stamp: 1})
	if err != nil {
		c.T.Fatal(err)
	}
	return c.append(c.Nodes[0], c.maxTerm(), data)
}

func (c *Cluster) maxTerm() (term uint64) {
	c.Mu.Lock()
	defer c.Mu.Unlock()
	for _, o := range c.Nodes {
		term = max(term, o.RaftTerm)
	}
	return max(1, term)
}

// append appends an entry and has every node apply it that can.
func (c *Cluster) append(by *Node, term uint64, data []byte) *fsm.Outcome {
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
			n.ApplyBehind()
		}
	}
	return out
}

// ApplyBehind applies what the node's copy lacks and returns the last outcome.
func (n *Node) ApplyBehind() (out *fsm.Outcome) {
	n.applyMu.Lock()
	defer n.applyMu.Unlock()
	n.Cluster.Mu.Lock()
	logs := n.Behind
	n.Behind = nil
	n.Cluster.Mu.Unlock()
	for _, l := range logs {
		out = n.Machine.Apply(l).(*fsm.Outcome)
		if out.Err != nil {
			n.Cluster.T.Errorf("node %s halted: %v", n.ID, out.Err)
		}
	}
	return out
}

func (n *Node) SetLag(lags bool) {
	n.Cluster.Mu.Lock()
	n.lags = lags
	n.Cluster.Mu.Unlock()
	if !lags {
		n.ApplyBehind()
	}
}

// leadership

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
		ids = append(ids, o.ID)
	}
	return ids
}

func (n *Node) Changed() <-chan struct{} {
	n.Cluster.Mu.Lock()
	defer n.Cluster.Mu.Unlock()
	return n.change
}

// Apply commits where a majority can be reached at this node's term, else waits
// for the end of the reign, as raft does.
func (n *Node) Apply(ctx context.Context, data []byte) (*fsm.Outcome, error) {
	for {
		n.Cluster.Mu.Lock()
		term, change := n.LeaderTerm, n.change
		votes, total := 1, len(n.Cluster.Nodes)
		for _, o := range n.Cluster.Nodes {
			if o != n && o.RaftTerm <= n.LeaderTerm && !n.Cluster.isCut(n.ID, o.ID) && !n.Cluster.isCut(o.ID, n.ID) {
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

// caller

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
		return consensus.NotSent(errors.New("no such node"))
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
	case consensus.MethodPropose:
		return n.Service.HandlePropose(ctx, peer, req.(*nodepb.ProposeRequest))
	case consensus.MethodKeepAlive:
		return n.Service.HandleKeepAlive(ctx, peer, req.(*nodepb.KeepAliveRequest))
	case consensus.MethodReportRuns:
		return n.Service.HandleReportRuns(ctx, peer, req.(*nodepb.RunReport))
	case consensus.MethodTerm:
		return n.Service.HandleTerm(ctx, req.(*nodepb.TermRequest))
	case consensus.MethodReadIndex:
		return n.Service.HandleReadIndex(ctx, req.(*nodepb.ReadIndexRequest))
	}
	return nil, errors.New("no such method")
}

// helpers of tests

// Must fails the test unless the command was done.
func (n *Node) Must(op fsm.Op) *fsm.Result {
	n.Cluster.T.Helper()
	res, err := n.Service.Proposer.Propose(context.Background(), op)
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
	id, err := n.Service.Manager.Session(ctx)
	if err != nil {
		n.Cluster.T.Fatalf("%s: session: %v", n.ID, err)
	}
	return id
}

func TimeoutIn(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

func MustLease(t *testing.T, n *Node, key string) *fsm.Lease {
	t.Helper()
	l, ok := n.Machine.View().Lease(key)
	if !ok {
		t.Fatalf("%s: no lease %s", n.ID, key)
	}
	return l
}

// Eventually waits until ok or the limit and tells how long that took.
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
