package miwgocron

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/miwnode/miwnode/coord"
)

// ErrNotLeader means that this replica may not start jobs.
var ErrNotLeader = errors.New("this replica is not the leader")

// handoverDelay is how long a leader that hands over keeps its lease after it last allowed a job
// to start. A successor whose clock is behind by less than this does not repeat that run.
const handoverDelay = time.Second

// Elector is a gocron.Elector. The leader is the replica that holds a lease. It is safe for
// concurrent use.
type Elector struct {
	runner *coord.Runner
	jobs   sync.WaitGroup // running tasks; added to only while lease is set

	mu      sync.Mutex
	lease   *coord.Lease // nil unless this replica leads
	allowed time.Time    // when IsLeader last returned nil
}

var _ gocron.Elector = (*Elector)(nil)

// NewElector returns an Elector that competes for key while [Elector.Run] runs. It hands over when
// its instance drains and competes again after an undrain. The options configure its
// coord.Runner.
func NewElector(c coord.Cluster, key string, options ...func(*coord.RunnerConfig)) (*Elector, error) {
	e := &Elector{}
	e.runner = coord.NewRunner(c, key, e.lead, func(cfg *coord.RunnerConfig) {
		cfg.Drain.Resume, cfg.Rebalance = true, coord.RebalanceGraceful
		for _, set := range options {
			set(cfg)
		}
	})
	if err := e.runner.Err(); err != nil {
		return nil, err
	}
	return e, nil
}

// Run competes for leadership until ctx is done or the node closes. A leader then waits for the
// jobs of [Elector.Task], as in a drain, and hands over.
func (e *Elector) Run(ctx context.Context) error { return e.runner.Run(ctx) }

// lead publishes the lease until the Runner asks for it back, and then waits for the jobs.
func (e *Elector) lead(ctx context.Context, lease *coord.Lease) error {
	e.setLease(lease)
	defer e.jobs.Wait()
	defer e.setLease(nil)
	select {
	case <-lease.Draining():
	case <-ctx.Done():
	}
	e.mu.Lock()
	left := time.Until(e.allowed.Add(handoverDelay))
	e.mu.Unlock()
	select {
	case <-time.After(left):
	case <-ctx.Done():
	}
	return nil
}

func (e *Elector) setLease(lease *coord.Lease) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lease = lease
}

// IsLeader returns nil if this replica holds a valid lease and is not handing it over, and
// ErrNotLeader otherwise. It sends no message.
func (e *Elector) IsLeader(context.Context) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.lease == nil || !e.lease.Valid() {
		return ErrNotLeader
	}
	select {
	case <-e.lease.Draining():
		return ErrNotLeader
	case <-e.lease.Context().Done():
		return ErrNotLeader
	default:
	}
	e.allowed = time.Now()
	return nil
}

// Task returns a task that calls job with the leader's lease. The job's context is also cancelled
// when the lease's is, and a handover waits for the job to return. gocron does not report the end
// of any other task, which can therefore overlap with the next leader's.
func (e *Elector) Task(job coord.Func) gocron.Task {
	return gocron.NewTask(func(ctx context.Context) error {
		e.mu.Lock()
		lease := e.lease
		if lease == nil {
			e.mu.Unlock()
			return ErrNotLeader
		}
		e.jobs.Add(1)
		e.mu.Unlock()
		defer e.jobs.Done()
		return runUnder(ctx, lease, job)
	})
}
