package jepsen_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// Faults that act on a simulated node from outside.

// Crash implements harness.Cluster.
func (s *simCluster) Crash(name string) {
	sn := s.node(name)
	if p := s.processOf(name); p != nil {
		s.end(sn, p, "crash")
		<-p.done // its files are closed; peers were not notified
	}
}

// end kills a process, as kill -9 would.
func (s *simCluster) end(sn *simNode, p *simProcess, how string) {
	s.mu.Lock()
	if sn.process != p {
		s.mu.Unlock()
		return
	}
	sn.process, p.killed = nil, true
	s.mu.Unlock()
	s.resume(sn)
	p.over(s.r, how)
	s.wg.Go(func() { s.c.Crash(sn.index) }) // asynchronous, because the caller may be one of the node's goroutines
}

// Pause implements harness.Cluster. The node's traffic, timers and work stop, and client calls
// block.
func (s *simCluster) Pause(name string) {
	s.mu.Lock()
	sn := s.nodes[name]
	if sn.process == nil || sn.paused != nil {
		s.mu.Unlock()
		return
	}
	p := sn.process
	sn.paused = make(chan struct{})
	s.mu.Unlock()
	s.r.Pause(p.proc)
	s.c.Pause(sn.index)
}

func (s *simCluster) paused(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[name].paused != nil
}

// Resume implements harness.Cluster.
func (s *simCluster) Resume(name string) { s.resume(s.node(name)) }

func (s *simCluster) resume(sn *simNode) {
	s.mu.Lock()
	paused, p := sn.paused, sn.process
	sn.paused = nil
	s.mu.Unlock()
	if paused == nil {
		return
	}
	s.c.Resume(sn.index)
	close(paused)
	if p != nil {
		s.r.Resume(p.proc)
	}
}

// Leave implements harness.Cluster. It returns at once, and the node must stop within its
// bound.
func (s *simCluster) Leave(_ context.Context, name string) error {
	s.resume(s.node(name))
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.nodes[name].process
	if p == nil || p.leaving {
		return nil
	}
	p.leaving = true
	healed := s.r.Fault("leaving", []string{name}, "leaving "+name)
	s.wg.Go(func() {
		defer healed()
		s.leaves(s.nodes[name], p)
	})
	return nil
}

// leaves stops a process gracefully and checks how long that takes.
func (s *simCluster) leaves(sn *simNode, p *simProcess) {
	s.wg.Go(func() { _ = s.c.Stop(sn.index) }) // ended records the result
	timing := s.cfg.timing
	bound := harness.StopBound(timing.DrainTimeout+timing.KillTimeout, timing.SessionTTL, timing.RaftTimeout, s.cfg.deploy != nil && s.cfg.deploy.ephemeral)
	if p.stopsWithin(bound) {
		return
	}
	// A node waits 20 raft timeouts to hand over its vote, and that timeout grows after late responses.
	extra := 20 * (p.raftTimeout() - timing.RaftTimeout)
	if extra > 0 && p.stopsWithin(extra) {
		return
	}
	s.mu.Lock()
	s.slow = append(s.slow, fmt.Sprintf("%s has not stopped %v after the request; runs: %+v", p.proc, bound+max(0, extra), p.n.Runs()))
	s.mu.Unlock()
	s.end(sn, p, "crash")
}

func (p *simProcess) stopsWithin(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-p.done:
		return true
	case <-t.C:
		return false
	}
}

// raftTimeout returns the raft timeout that the node reports to be in effect, or 0.
func (p *simProcess) raftTimeout() time.Duration {
	families, _ := p.n.Metrics().Gather()
	for _, f := range families {
		if f.GetName() == "miw_raft_timeout_seconds" {
			return time.Duration(f.GetMetric()[0].GetGauge().GetValue() * float64(time.Second))
		}
	}
	return 0
}

// StepDown implements harness.Cluster.
func (s *simCluster) StepDown(ctx context.Context) error { return s.transfer(ctx, "") }

// transfer moves leadership to the node with that ID, or to any if it is empty.
func (s *simCluster) transfer(ctx context.Context, to string) error {
	name := s.Leader()
	if name == "" {
		return errors.New("no leader")
	}
	p := s.processOf(name)
	if p == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return p.n.StepDown(ctx, to)
}

// Cut implements harness.Cluster.
func (s *simCluster) Cut(from, to string) { s.net.CutOneWay(from, to) }

// Mend implements harness.Cluster.
func (s *simCluster) Mend(from, to string) { s.net.HealOneWay(from, to) }

// Shape implements harness.Cluster.
func (s *simCluster) Shape(from, to string, delay, jitter time.Duration, loss float64) {
	s.net.SetDelay(from, to, max(delay, time.Millisecond), max(jitter, time.Millisecond))
	s.net.SetLoss(from, to, loss)
}

// SetRate implements harness.Cluster.
func (s *simCluster) SetRate(name string, rate float64) { s.clock(name).SetRate(rate) }

// Suspend implements harness.Cluster.
func (s *simCluster) Suspend(name string, d time.Duration) { s.clock(name).Suspend(d) }

// StepWall implements harness.Cluster.
func (s *simCluster) StepWall(name string, d time.Duration) { s.clock(name).StepWall(d) }
