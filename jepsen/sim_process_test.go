package jepsen_test

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The work and the observers of one simulated process.

// singleton runs key's work under a Runner, as an application does. It runs in a bubble.
func (s *simCluster) singleton(sn *simNode, p *simProcess, key string) {
	run := coord.NewRunner(p.n, key, func(ctx context.Context, lease *coord.Lease) error {
		return s.do(ctx, lease, harness.Grant{Proc: p.proc, Node: sn.name, Key: key, Token: lease.Token(), Valid: lease.Valid, Dead: p.dead})
	}, func(c *coord.RunnerConfig) {
		c.StallTimeout = s.cfg.stallTimeout
		c.Drain.Resume = s.cfg.stallTimeout > 0 // the liveness check needs it to stay declared
		c.Stuck.Exit = func(int) {
			s.exit(sn, p, key)
		}
	})
	s.wg.Go(func() {
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		go func() {
			select {
			case <-p.dead:
				cancel()
			case <-ctx.Done():
			}
		}()
		for ctx.Err() == nil {
			_ = run.Run(ctx) // a drain makes it return; run again after the undrain
			for p.n.Draining() && ctx.Err() == nil {
				time.Sleep(100 * time.Millisecond)
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// handles starts Work.Handles in a process.
func (s *simCluster) handles(sn *simNode, p *simProcess, keys []string) {
	s.wg.Go(func() {
		s.work.Handles(s.ctx, p.n, p.proc, sn.name, keys, p.dead, func() { s.exit(sn, p, "a handle") })
	})
}

// operator returns an operator that drains, cordons, revokes and transfers at random.
func (s *simCluster) operator(keys []string) *harness.Operator {
	return &harness.Operator{
		R: s.r, Rng: rand.New(rand.NewPCG(uint64(s.cfg.seed), 0x6f70)), Keys: keys, Nodes: s.names, Submit: s.submit,
		View: func() *fsm.View {
			if p := s.any(); p != nil {
				return p.n.View()
			}
			return nil
		},
		InstanceOf: func(name string) string {
			if p := s.processOf(name); p != nil {
				return p.n.InstanceID()
			}
			return ""
		},
	}
}

// any returns a process that is ready and not paused, or nil.
func (s *simCluster) any() *simProcess {
	for _, name := range s.names {
		if p := s.processOf(name); p != nil && p.n.ReadyErr() == nil && !s.paused(name) {
			return p
		}
	}
	return nil
}

// submit commits an operator's command through any ready node.
func (s *simCluster) submit(ctx context.Context, op fsm.Op) error {
	p := s.any()
	if p == nil {
		return fsm.ErrNotReady
	}
	r, err := p.n.Submit(ctx, op)
	if err != nil {
		return err
	}
	return fsm.ResultErr(r)
}

// follow records the events of a process until it dies, resuming where the node's previous
// process stopped.
func (s *simCluster) follow(sn *simNode, p *simProcess) {
	wake, stop := p.n.Watch(fsm.AllTopic)
	defer stop()
	resync, sampleStep := false, uint64(32)
	if s.cfg.api { // the Go clients write ten times as much
		sampleStep = 320
	}
	for {
		s.mu.Lock()
		since := s.last[sn.name]
		s.mu.Unlock()
		v := p.n.View()
		events, ok := v.Events(since)
		if !ok {
			resync = true
			since = v.OldestEvent()
			events, _ = v.Events(since)
		}
		if v.Revision()%sampleStep == 0 { // all nodes sample the same revisions, so replicas are compared under load
			s.sample(sn.name, p, v)
		}
		if !s.r.Dead(p.proc) {
			for e := range events {
				seen := harness.Event{
					Revision: e.ID.Revision, Position: e.ID.Position, Type: e.Type.String(), Key: e.Key, Token: e.Token,
					Reason: e.EndReason.String(), Instance: e.Who.InstanceID, Reader: sn.name, Resync: resync,
				}
				if w := e.Worker; w != nil {
					seen.Worker = &harness.WorkerSeen{Name: w.Name, State: w.State.String(), StartRequested: w.StartRequested}
					if w.Error != nil {
						seen.Worker.Error = w.Error.Type
					}
				}
				if e.Note != nil {
					seen.By = e.Note.By
				}
				s.r.Event(seen)
				since, resync = e.ID, false
			}
			s.mu.Lock()
			s.last[sn.name] = since
			s.mu.Unlock()
		}
		select {
		case <-wake:
		case <-p.dead:
			return
		case <-s.ctx.Done():
			return
		}
	}
}

// sampleEvery samples the replica of a process at intervals of d.
func (s *simCluster) sampleEvery(sn *simNode, p *simProcess, d time.Duration) {
	t := time.NewTicker(d)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			s.sample(sn.name, p, p.n.View())
		case <-p.dead:
			return
		case <-s.ctx.Done():
			return
		}
	}
}
