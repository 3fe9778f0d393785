package service

import (
	"context"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
)

// Singleton adds a runner that queues again after an undrain. If its restart policy gives
// up, Run fails.
func (s *Service) Singleton(key string, work coord.Func, options ...func(*coord.RunnerConfig)) error {
	defaults := func(c *coord.RunnerConfig) { *c = s.RunnerConfig() }
	r := coord.NewRunner(s.Cluster, key, work, append([]func(*coord.RunnerConfig){defaults}, options...)...)
	if r.Err() != nil {
		return r.Err()
	}
	s.Go(func(ctx context.Context) {
		if !s.awaitOnces(ctx, key) {
			return
		}
		if err := r.Run(ctx); err != nil {
			s.Log.Error("singleton stopped", "key", key, "error", err)
			s.Fail(err)
		}
	})
	return nil
}

// SetSchedules replaces the schedules, before or during Run. If one is invalid, nothing changes.
func (s *Service) SetSchedules(defs []schedule.Definition) error {
	if s.ShuttingDown() {
		return ErrShuttingDown
	}
	return s.scheduler.Set(defs)
}

// ScheduleTable adds a table of schedules, before Run.
func (s *Service) ScheduleTable(template schedule.Definition) (*schedule.Table, error) {
	t, err := s.scheduler.NewTable(template)
	if err == nil {
		s.AwaitKeys(AwaitedKeys{Group: fsm.SchedulesGroup, Prefix: template.Name + "/", Call: "Set", Loaded: t.Loaded})
	}
	return t, err
}

// RunnerConfig returns the default configuration of the Service's singletons.
func (s *Service) RunnerConfig() coord.RunnerConfig {
	return coord.RunnerConfig{Logger: s.cfg.Logger, Stuck: s.stuck, Drain: coord.DrainConfig{Resume: true}}
}

// CoordinatorConfig returns the default configuration of the Service's coordinators.
func (s *Service) CoordinatorConfig() coord.CoordinatorConfig {
	return coord.CoordinatorConfig{Logger: s.cfg.Logger, Stuck: s.stuck}
}

// membership is the latest coordinator of a group.
type membership struct {
	leave   context.CancelFunc
	stopped <-chan struct{} // closed when it and all earlier ones have returned
}

// Join runs the coordinator of a group until Leave is called. It starts once the previous
// coordinator of that group has finished draining.
func (s *Service) Join(group string, c *coord.Coordinator) {
	s.mu.Lock()
	defer s.mu.Unlock()
	member, leave := context.WithCancel(context.Background())
	previous, stopped := s.groups[group].stopped, make(chan struct{})
	s.groups[group] = membership{leave, stopped}
	s.goLocked(func(ctx context.Context) {
		defer close(stopped)
		ctx, cancel := context.WithCancel(ctx) // unlike member, it has the values that Run was given
		defer cancel()
		defer context.AfterFunc(member, cancel)()
		if previous != nil {
			<-previous
		}
		if !s.awaitOnces(ctx, group) || member.Err() != nil {
			return
		}
		if err := c.Run(ctx); err != nil {
			s.Log.Error("group stopped", "group", group, "error", err)
		}
	})
}

// Leave drains the workloads of a group that was passed to Join, without waiting for them.
func (s *Service) Leave(group string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.groups[group].leave()
}
