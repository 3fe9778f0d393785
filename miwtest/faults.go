package miwtest

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Crash stops the process of node i as kill -9 does, and keeps its data directory. It does
// nothing if the node is not running.
func (c *Cluster) Crash(i int) {
	if n := c.Node(i); n != nil && !n.isDead() {
		c.notef("node %d crashes", i)
		c.kill(n, errCrashed)
	}
}

// Start starts node i on its data directory, with its programs. It does nothing if the node is
// running.
func (c *Cluster) Start(i int) {
	c.t.Helper()
	if c.Running(i) {
		return
	}
	if err := c.boot(i); err != nil {
		c.t.Fatalf("start node %d: %v", i, err)
	}
}

// Stop shuts node i down gracefully, as in a deploy: it cancels the contexts of the node's
// programs and returns once the node has handed over its work and exited. A node that takes
// longer than the drain timeout, the kill timeout, a TTL and ten seconds together is killed,
// as by a second signal.
func (c *Cluster) Stop(i int) {
	n := c.Node(i)
	if n == nil || n.isDead() {
		return
	}
	c.notef("node %d is stopping", i)
	n.cancel(errStopped)
	left := make(chan struct{})
	go func() {
		defer close(left)
		if err := c.inner.Stop(i); err != nil && !n.isDead() {
			c.t.Errorf("node %d stopped with an error: %v", i, err)
		}
		n.shutdownServer()
	}()
	limit := time.NewTimer(c.timing.DrainTimeout + c.timing.KillTimeout + c.timing.SessionTTL + 10*time.Second)
	defer limit.Stop()
	select {
	case <-left:
		c.notef("node %d has stopped", i)
		c.markDead(n, errStopped)
	case <-limit.C:
		c.notef("node %d did not stop in time and is killed", i)
		c.kill(n, errStopped)
		<-left
	}
}

// Restart calls Stop and Start, as in a deploy of node i. After a Crash, use Start.
func (c *Cluster) Restart(i int) {
	c.t.Helper()
	c.Stop(i)
	c.Start(i)
}

// Pause freezes the process of node i until Resume, as SIGSTOP or a VM migration does. Its
// goroutines keep running in the bubble, but their runs and Observer calls are ignored.
func (c *Cluster) Pause(i int) {
	n := c.Node(i)
	if !c.active(i) {
		return
	}
	c.notef("node %d is paused", i)
	n.mu.Lock()
	n.paused = true
	n.mu.Unlock()
	c.runs.pause(n)
	c.works.pause(n)
	c.inner.Pause(i)
}

// Resume ends Pause. Work whose lease was lost in the meantime must stop within the stop
// budget (Config.Timing). A process whose run should have ended before that exits and is
// restarted.
func (c *Cluster) Resume(i int) {
	n := c.Node(i)
	if n == nil || c.active(i) || n.isDead() {
		return
	}
	c.notef("node %d resumes", i)
	n.mu.Lock()
	n.paused, n.woke = false, time.Now()
	n.mu.Unlock()
	c.inner.Resume(i)
	valid := func(e *trackedSpan) bool {
		l, ok := n.View().Lease(e.lease)
		return n.Holder().SessionByID(e.session).Remaining() > 0 && ok && l.Token == e.Token && l.State != fsm.Revoked
	}
	now := c.Elapsed()
	c.report(c.runs.resume(n, now, valid)...)
	c.report(c.works.resume(n, now, valid)...)
	go func() {
		time.Sleep(c.timing.StopBudget)
		if paused, _ := n.pauseState(); !paused {
			c.report(c.works.overdue(c.Elapsed(), func(e *trackedSpan) bool { return e.proc == n && e.ignored })...)
		}
	}()
}

// Isolate cuts node i off from all others until Rejoin.
func (c *Cluster) Isolate(i int) {
	c.notef("node %d is cut off", i)
	c.inner.Isolate(i)
}

// Rejoin ends Isolate.
func (c *Cluster) Rejoin(i int) {
	c.notef("node %d is no longer cut off", i)
	c.inner.Rejoin(i)
}

// Cut cuts the link between two nodes, both ways, until Heal.
func (c *Cluster) Cut(i, j int) {
	c.notef("the link between nodes %d and %d is cut", i, j)
	c.inner.Cut(i, j)
}

// Heal ends Cut.
func (c *Cluster) Heal(i, j int) {
	c.notef("the link between nodes %d and %d is healed", i, j)
	c.inner.Heal(i, j)
}

// LoseSession isolates node i until its session has ended by its own clock and its work must
// have stopped: TTL minus margin after its last confirmed keep-alive. The node then rejoins,
// before the cluster expires the session.
func (c *Cluster) LoseSession(i int) {
	c.t.Helper()
	n, session := c.session(i)
	c.Isolate(i)
	defer c.Rejoin(i)
	select {
	case <-n.Holder().SessionByID(session).Ended():
		c.notef("node %d has lost its session", i)
	case <-n.dead: // the process exited because its work did not stop
	}
}

// Expire isolates node i until the cluster has expired its session and granted its keys to
// other nodes.
func (c *Cluster) Expire(i int) {
	c.t.Helper()
	_, session := c.session(i)
	c.Isolate(i)
	defer c.Rejoin(i)
	c.Until(2*DefaultWait, "the end of the session", func() bool {
		for j := range c.Len() {
			if j == i || !c.active(j) {
				continue
			}
			if _, ok := c.Node(j).View().Session(session); !ok {
				return true
			}
		}
		return false
	})
	c.notef("the session of node %d has expired", i)
}

// session returns node i, which must be running, and its open session.
func (c *Cluster) session(i int) (*Node, string) {
	c.t.Helper()
	if c.Len() < 3 || !c.active(i) {
		c.t.Fatalf("cannot make node %d lose its session: the node must be running, and the other nodes must form a majority", i)
	}
	n, session := c.Node(i), ""
	c.Until(DefaultWait, "an open session", func() bool {
		s, ok := n.View().Instance(n.InstanceID())
		if ok && n.Holder().SessionByID(s.ID).Remaining() > 0 {
			session = s.ID
		}
		return session != ""
	})
	return n, session
}

// Drain drains node i, as an operator does: the node accepts no new work, and its runs are
// asked to finish. Drain does not wait for them; see WaitIdle.
func (c *Cluster) Drain(i int) {
	c.t.Helper()
	c.mark(i, &fsm.MarkInstance{Mark: fsm.MarkDrain})
	c.notef("node %d is draining", i)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drained[i] = true
}

// Undrain reverses Drain. The work of an App resumes. A bare coord.Runner resumes only if
// DrainConfig.Resume is set.
func (c *Cluster) Undrain(i int) {
	c.t.Helper()
	c.mark(i, &fsm.MarkInstance{Mark: fsm.MarkUndrain})
	c.notef("node %d is undrained", i)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.drained, i)
}

func (c *Cluster) mark(i int, op *fsm.MarkInstance) {
	c.t.Helper()
	if !c.Running(i) {
		c.t.Fatalf("cannot drain or undrain node %d: it is not running", i)
	}
	op.InstanceId, op.By = c.Node(i).InstanceID(), "miwtest"
	c.submit(op, fsm.ErrNotFound) // between two sessions there is no instance to mark
}

// StepDown makes the raft leader transfer leadership, and returns the new leader. No lease
// moves as a result.
func (c *Cluster) StepDown() (leader int) {
	c.t.Helper()
	old := c.inner.WaitLeader()
	c.Until(DefaultWait, "another leader", func() bool {
		if leader = c.inner.WaitLeader(); leader != old {
			return true
		}
		_ = c.Node(old).StepDown(c.t.Context(), "")
		return false
	})
	c.notef("node %d took over leadership from node %d", leader, old)
	return leader
}

// Revoke revokes the lease on a key, as an operator does. The lease's context is canceled with
// miwnode.ErrRevoked, and the key is granted again once it is released, or after a TTL.
func (c *Cluster) Revoke(key string) {
	c.t.Helper()
	l := c.lease(key)
	c.submit(&fsm.Revoke{Key: key, Token: l.Token, By: "miwtest"})
	c.notef("%q is revoked (token %d)", key, l.Token)
}

// Move requests that a key move to node i, which must be waiting for it or have declared the
// workload. It does not wait for the move; see WaitOwner. It does nothing if the node already
// has the key.
func (c *Cluster) Move(key string, i int) {
	c.t.Helper()
	l, to := c.lease(key), c.Node(i).InstanceID()
	if l.Who.InstanceID == to {
		return
	}
	if l.Group != "" {
		c.submit(&fsm.MoveWorkload{Group: l.Group, Workload: strings.TrimPrefix(key, l.Group+"/"), ToInstance: to, By: "miwtest"})
	} else {
		c.Until(DefaultWait, "the target node in the key's queue", func() bool {
			v := c.Node(i).View()
			s, ok := v.Instance(to)
			return ok && slices.ContainsFunc(slices.Collect(v.Waiters(key)), func(w *fsm.Waiter) bool { return w.SessionID == s.ID })
		})
		c.submit(&fsm.Transfer{Key: key, Token: l.Token, ToInstance: to, By: "miwtest"})
	}
	c.notef("%q is moving to node %d", key, i)
}

func (c *Cluster) lease(key string) (l *fsm.Lease) {
	c.t.Helper()
	c.Until(DefaultWait, "a holder of "+key, func() (ok bool) {
		leader := c.inner.Leader()
		if leader < 0 {
			return false
		}
		l, ok = c.Node(leader).View().Lease(key)
		return ok && l.State != fsm.Barred
	})
	return l
}

// submit proposes a command through any node that is ready. It retries after transient errors
// and after those given.
func (c *Cluster) submit(op fsm.Op, again ...error) {
	c.t.Helper()
	again = append(again, fsm.ErrNoQuorum, fsm.ErrUncertain, fsm.ErrNotReady, fsm.ErrClosing)
	var last error
	for end := time.Now().Add(DefaultWait); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for i := range c.Len() {
			if !c.active(i) || c.Node(i).Node.MemberErr() != nil {
				continue
			}
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			r, err := c.Node(i).Submit(ctx, op)
			cancel()
			if err == nil {
				err = fsm.ResultErr(r)
			}
			if err == nil {
				return
			}
			last = err
			if !slices.ContainsFunc(again, func(e error) bool { return errors.Is(err, e) }) {
				c.t.Fatalf("%s: %v", op, err)
			}
		}
	}
	c.t.Fatalf("%s: no node committed the command within %v: %v", op, DefaultWait, last)
}

// undoFaults heals the network and resumes paused processes.
func (c *Cluster) undoFaults() {
	c.inner.Net.HealAll()
	for i := range c.Len() {
		c.inner.Rejoin(i)
		c.Resume(i)
	}
}

// Calm undoes every fault: it heals the network, resumes paused nodes, starts stopped nodes
// and undrains drained ones. It returns when all nodes are ready.
func (c *Cluster) Calm() {
	c.t.Helper()
	c.undoFaults()
	for i := range c.Len() {
		c.Start(i)
	}
	c.WaitReady()
	for i := range c.Len() {
		c.mu.Lock()
		drained := c.drained[i]
		c.mu.Unlock()
		if drained {
			c.Undrain(i)
		}
	}
	c.notef("all faults are undone")
}
