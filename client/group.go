package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"runtime/pprof"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// Group is a set of workloads that its members share.
type Group struct {
	Name      string
	Workloads []Workload
	// Assigner is "sticky", which is the default, "balanced" or "primary".
	Assigner string
}

// Workload is a unit of work, such as a shard, that runs on one member at a time.
type Workload struct {
	Key string
	// Weight is the workload's share of a member's load. The default is 1.
	Weight float64
}

// PutGroup creates a group, or replaces its workloads and settings. Workloads that remain keep
// their leases.
func (c *Client) PutGroup(ctx context.Context, g Group) error {
	if g.Name == "" {
		return errNoGroupName
	}
	ctx, cancel := within(ctx, c.ctx)
	defer cancel()
	body := groupRequest{Assigner: g.Assigner, Workloads: []workloadRequest{}, By: c.cfg.Name}
	for _, w := range g.Workloads {
		body.Workloads = append(body.Workloads, workloadRequest(w))
	}
	_, err := c.do(ctx, request{method: "PUT", path: groupPath(g.Name), body: body, once: true}, nil)
	return err
}

var errNoGroupName = &Error{Code: "invalid_argument", Message: "the name of the group is empty"}

func groupPath(name string) string { return "/v1/groups/" + url.PathEscape(name) }

// Member describes this process to a group.
type Member struct {
	// Group is the name of a group that exists.
	Group string
	// Workloads are the keys that this process can run. Nil means all, and Join refuses a
	// list that is empty but not nil.
	Workloads []string
	// Capacity is the total weight that this process accepts. The default is no limit.
	Capacity float64
	// StallTimeout is how long a run may go without calling [Lease.Heartbeat]. After that, its
	// context is cancelled with ErrStalled, and it has failed whatever it returns. If it does not
	// return within a second, the cluster lists it as stuck, and it keeps its lease. The minimum
	// is 100ms, and the default is no limit.
	StallTimeout time.Duration
}

// WorkloadFunc runs a workload. ctx ends with the context of the lease. The function must return
// when it is cancelled, and must not release the lease. Its goroutine and ctx have the pprof label
// miw_key, which is the key of the lease.
type WorkloadFunc func(ctx context.Context, workload string, l *Lease) error

// Join makes this process a member of a group until ctx is done. It calls run in a goroutine
// for each workload that it is granted, and releases the workload after run has returned.
// The exception is a lost lease, which ends in the cluster even if run has not returned: it
// expires, or the client releases it a TTL after its validity ended if the session recovers.
//
// If run returns nil while the lease is held, it is called again after a fifth of the TTL, and
// at most 2s. If it returns an error, panics or stalls, the failure is reported and the group
// assigns the workload again, to another member if possible.
//
// If the session is lost, Join waits for all runs to return and joins again. When ctx is done,
// it drains the runs, waits for them, leaves the group and returns nil. It returns an error if
// the cluster refuses the member or the client is closed.
func (c *Client) Join(ctx context.Context, m Member, run WorkloadFunc) error {
	if m.Group == "" {
		return errNoGroupName
	}
	if err := checkStallTimeout(m.StallTimeout); err != nil {
		return err
	}
	defer asynclog.Flush(c.cfg.Logger)
	var backoff apiclient.Backoff
	loads := &loadSampler{c: c, group: m.Group}
	for {
		began := time.Now()
		err := (&membership{c: c, member: m, run: run, loads: loads}).serve(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if !errors.Is(err, ErrLost) {
			return err
		}
		pauseAfterLoss(ctx, &backoff, began)
	}
}

// membership is a member for the life of one session.
type membership struct {
	c        *Client
	member   Member
	run      WorkloadFunc
	loads    *loadSampler
	runs     sync.WaitGroup
	stopping bool // guarded by c.mu
}

// serve opens a session, joins the group, and returns when ctx is done or the session ends.
func (m *membership) serve(ctx context.Context) error {
	interval := renewEvery(m.c.cfg.TTL)
	if m.member.StallTimeout > 0 {
		interval = min(interval, takeoverPoll)
	}
	s, err := m.c.open(ctx, interval, m.granted)
	if err != nil {
		return err
	}
	cleanup := context.WithoutCancel(ctx)
	defer s.Close(cleanup) // if it fails, the session expires
	ctx, cancel := within(ctx, s.ctx)
	defer cancel()
	body := memberRequest{SessionID: s.id, Workloads: m.member.Workloads, Capacity: m.member.Capacity}
	if _, err = m.c.do(ctx, request{method: "POST", path: groupPath(m.member.Group) + "/join", body: body}, nil); err == nil {
		m.runs.Go(func() { m.loads.run(ctx, s.id) })
		<-ctx.Done()
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}

	m.c.mu.Lock()
	m.stopping = true
	for _, l := range s.leases {
		l.drain(ErrClosed)
	}
	m.c.mu.Unlock()
	// Leave before the slowest run has returned, so that the other workloads can move.
	leaveCtx, cancel, _ := s.cleanupContext(cleanup)
	defer cancel()
	leave := request{method: "POST", path: groupPath(m.member.Group) + "/leave", body: memberRequest{SessionID: s.id}}
	_, _ = m.c.do(leaveCtx, leave, nil) // closing the session leaves too
	m.runs.Wait()
	return err
}

// granted starts a workload. The caller holds c.mu.
func (m *membership) granted(l *Lease, workload string) {
	if m.stopping {
		l.abandon()
		return
	}
	m.runs.Go(func() { m.hold(l, workload) })
}

// hold runs a workload until it fails or must stop, and then releases it.
func (m *membership) hold(l *Lease, workload string) {
	m.loads.track(l, workload)
	usercode.Run(func() error { return m.repeat(l, workload) }, func(err error) {
		p, panicked := errors.AsType[*usercode.PanicError](err)
		if panicked {
			m.c.cfg.Logger.Error("workload panicked", "key", l.key, "stack", string(p.Stack))
		}
		failure := ""
		// The error of a run that was asked to stop is only logged: a backoff would delay the next owner.
		if panicked || errors.Is(err, usercode.ErrGoexit) || err != nil && !syncutil.IsClosed(l.draining) {
			failure = cmp.Or(fmt.Sprintf("%.512s", fmt.Sprint(err)), "failed")
			m.c.cfg.Logger.Warn("workload failed", "key", l.key, "token", l.token, "error", err)
		} else if !usercode.StoppedCleanly(l.ctx, err, ErrMoved, ErrClosed, ErrUnavailable) {
			m.c.cfg.Logger.Warn("workload failed while stopping", "key", l.key, "token", l.token, "error", err)
		}
		_ = l.release(context.Background(), failure) // retried in the background
	})
}

// runOnce calls the member's function under its stall timeout.
func (m *membership) runOnce(l *Lease, workload string) (err error) {
	returned := make(chan struct{})
	defer close(returned)
	l.watch(m.member.StallTimeout, returned)
	pprof.Do(l.ctx, pprof.Labels("miw_key", l.key), func(ctx context.Context) { err = m.run(ctx, workload, l) })
	return err
}

func (m *membership) repeat(l *Lease, workload string) error {
	if l.claim(l.ctx, nil) != nil {
		return nil
	}
	for l.Valid() && !syncutil.IsClosed(l.draining) {
		if err := m.runOnce(l, workload); err != nil {
			return err
		}
		select {
		case <-time.After(renewEvery(m.c.cfg.TTL)):
		case <-l.draining:
		}
	}
	return nil
}
