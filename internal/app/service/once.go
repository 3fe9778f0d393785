package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/apphook"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// onceRetry is the time between two checks of a cluster that cannot run a once yet.
const onceRetry = time.Second

// once is work that runs once.
type once struct {
	*coord.Runner
}

// Once adds work that must have succeeded once in the cluster before any other work starts and
// before the node is ready. Call it before Run.
func (s *Service) Once(key string, work coord.Func, cfg coord.RunnerConfig) error {
	if cfg.Restart == coord.RestartAlways {
		cfg.Restart = coord.RestartOnFailure
	}
	r := coord.NewRunner(s.Cluster, key, func(ctx context.Context, l *coord.Lease) error {
		if s.onceDone(key) { // the replica has the grant, and so all that earlier holders wrote
			return nil
		}
		if err := work(ctx, l); err != nil {
			return err
		}
		return s.markDone(ctx, l)
	}, func(c *coord.RunnerConfig) { *c = cfg })
	if r.Err() != nil {
		return r.Err()
	}
	s.onces = append(s.onces, once{r})
	s.holdReadiness(s.onces[0].Key(), "")
	return nil
}

func (s *Service) onceDone(key string) bool {
	c, ok := s.Cluster.View().Checkpoint(key)
	return ok && c.Done
}

// markDone records the success of a run, unless it may have returned because it was interrupted.
func (s *Service) markDone(ctx context.Context, l *coord.Lease) error {
	if ctx.Err() != nil || !l.Valid() {
		return errors.New("the run was interrupted, so it does not count as a success")
	}
	res, err := s.Cluster.Submit(ctx, &fsm.PutCheckpoint{Key: l.Key(), Token: l.Token(), Done: true})
	if err == nil {
		err = fsm.ResultErr(res)
	}
	if err != nil {
		return fmt.Errorf("record the success: %w", err)
	}
	return nil
}

func (s *Service) holdReadiness(key, why string) {
	var keys []string
	for _, r := range s.onces {
		keys = append(keys, r.Key())
	}
	apphook.Of(s.Node).HoldReadiness(fsm.Errorf(fsm.CodeNotReady, "declared work waits until %q has succeeded once%s", key, why), keys...)
}

// awaitOnces waits until all onces are done. It returns false if ctx is done first. Meanwhile the
// waiting singleton or group, if one is named, needs attention unless another replica runs it.
func (s *Service) awaitOnces(ctx context.Context, name string) bool {
	if len(s.onces) > 0 && name != "" {
		defer attention.Register(s.Cluster.InstanceID(), func(f attention.Facts) []attention.Finding {
			_, held := f.View.Lease(name)
			pending := slices.IndexFunc(s.onces, func(r once) bool { return !s.onceDone(r.Key()) })
			if g, ok := f.View.Group(name); held || pending < 0 || ok && g.MemberCount() > 0 {
				return nil
			}
			return []attention.Finding{f.Unowned(name, fmt.Sprintf("it waits until %q has succeeded once", s.onces[pending].Key()))}
		})()
	}
	select {
	case <-s.unblocked:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// runOnces runs the onces in order, and then lets the other work start.
func (s *Service) runOnces(ctx context.Context) {
	for _, r := range s.onces {
		if !s.awaitOnceSupport(ctx, r.Key()) {
			return
		}
		s.holdReadiness(r.Key(), "")
		for !s.onceDone(r.Key()) { // an operator may delete the record at once
			if ctx.Err() != nil || syncutil.IsClosed(s.Cluster.Closing()) {
				return
			}
			s.Log.Info("declared work and readiness wait for work that runs once", "key", r.Key())
			if apphook.Of(s.Node).AwaitVoters(ctx) != nil {
				return
			}
			if err := s.runOnce(ctx, r); err != nil {
				s.Log.Error("once stopped", "key", r.Key(), "error", err)
				s.Fail(err)
				return
			}
		}
	}
	if len(s.onces) > 0 {
		apphook.Of(s.Node).HoldReadiness(nil)
		s.Log.Info("the work that runs once is done; starting the declared work")
	}
	close(s.unblocked)
}

// runOnce runs r until it stops or another replica has succeeded.
func (s *Service) runOnce(ctx context.Context, r once) error {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	wake, unwatch := s.Cluster.Watch(fsm.LeaseTopic(r.Key()))
	defer unwatch()
	watcher.Go(func() {
		for ctx.Err() == nil {
			l, held := s.Cluster.View().Lease(r.Key())
			if own := held && l.State != fsm.Barred && l.Who.InstanceID == s.Cluster.InstanceID(); !own && s.onceDone(r.Key()) {
				stop()
			}
			select {
			case <-wake:
			case <-ctx.Done():
			}
		}
	})
	return r.Run(ctx)
}

// awaitOnceSupport waits until the replica is current and the cluster can record that a once is
// done. It returns false if the service stops first.
func (s *Service) awaitOnceSupport(ctx context.Context, key string) bool {
	var refusal attention.Refusal
	defer attention.Register(s.Cluster.InstanceID(), func(attention.Facts) []attention.Finding {
		return refusal.Findings(key, "the work that runs once")
	})()
	need, warned := fsm.Needs(&fsm.PutCheckpoint{}), false
	for {
		if _, err := s.Cluster.Session(ctx); err == nil { // the replica is now current
			version := s.Cluster.View().Cluster().Version
			if version >= need {
				return true
			}
			why := fmt.Sprintf("it needs state version %d, but the cluster is at %d: upgrade every node first, with a build that does not declare it", need, version)
			_ = refusal.Note(fsm.Errorf(fsm.CodeWrongState, "%s", why))
			s.holdReadiness(key, "; "+why)
			if !warned {
				warned = true
				s.Log.Warn("work that runs once cannot start, and declared work and readiness wait for it", "key", key, "reason", why)
			}
		}
		if syncutil.Sleep(ctx, onceRetry) != nil {
			return false
		}
	}
}
