package miwnode

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// minLoadTimeout is the time that a load gets even if the interval is shorter.
const minLoadTimeout = 30 * time.Second

// Poll calls load on this replica during Run, and passes each result to [Keyed.Set]. The first call comes
// when every [App.Once] has succeeded, and each further one an interval after the last has returned.
// Call Poll once, before Run.
//
// The replica does not pass its probes until it has a list. If load fails or panics later, the last list
// stays in effect, and the cluster's status shows the error. A failed load is retried sooner than a long
// interval. The context of load ends after 30 s or the interval, whichever is longer.
//
// The program may also call Set, to apply a change at once. A load that overlaps that call may have read
// older values, so its result is discarded.
func (k *Keyed[T]) Poll(interval time.Duration, load func(ctx context.Context) (map[string]T, error)) {
	g := k.group
	g.app.declare(declaration{"poll of group", g.name}, func() error {
		if load == nil {
			return errNilFunc
		}
		if interval <= 0 {
			return fmt.Errorf("the interval is %v: it must be positive", interval)
		}
		p := &poller[T]{Keyed: k, interval: interval, load: load}
		k.polled.Store(true)
		g.app.svc.Node.AddProbeCheck(p.probeErr)
		g.app.svc.GoAfterOnces(p.run)
		return nil
	})
}

// poller is the state of Keyed.Poll.
type poller[T any] struct {
	*Keyed[T]
	interval time.Duration
	load     func(context.Context) (map[string]T, error)

	failure atomic.Pointer[attention.Finding] // of the last load, or nil
	warned  bool                              // the last list had refused keys, which was logged
}

func (p *poller[T]) probeErr(bool) error {
	if p.group.loaded.Load() {
		return nil
	}
	return fsm.Errorf(fsm.CodeNotReady, "the keys of group %q have not been loaded yet", p.group.name)
}

func (p *poller[T]) findings(attention.Facts) []attention.Finding {
	if f := p.failure.Load(); f != nil {
		return []attention.Finding{*f}
	}
	return nil
}

func (p *poller[T]) run(ctx context.Context) {
	defer p.group.app.svc.Cluster.AddAttentionSource(p.findings)()
	backoff := coord.Backoff{Initial: min(time.Second, p.interval), Max: p.interval}
	for failures := 0; ctx.Err() == nil; {
		delay := p.interval
		if p.poll(ctx) {
			failures = 0
		} else {
			failures++
			delay = backoff.Delay(failures, 0)
		}
		_ = syncutil.Sleep(ctx, delay)
	}
}

// poll loads and applies one list, and reports whether load has succeeded. Loads never overlap, but one
// that ignores its context delays neither the report nor a shutdown.
func (p *poller[T]) poll(ctx context.Context) (loaded bool) {
	timeout := max(p.interval, minLoadTimeout)
	timedOut := cancelcause.DeadlineExceeded(fmt.Errorf("no result within %v", timeout))
	limited, cancel := context.WithTimeoutCause(ctx, timeout, timedOut)
	defer cancel()

	var refusal error
	result := make(chan error, 1)
	go usercode.Run(func() error {
		sets := p.setCount()
		values, err := p.load(limited)
		if err == nil && ctx.Err() == nil {
			refusal = p.applyUnlessSet(sets, values)
		}
		return err
	}, func(err error) { result <- err })

	for overdue := limited.Done(); ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case <-overdue:
			overdue = nil
			p.failed(ctx, timedOut)
		case err := <-result:
			if err != nil {
				p.failed(ctx, err)
				return false
			}
			p.succeeded(refusal)
			return true
		}
	}
	return false
}

func (p *poller[T]) setCount() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.sets
}

// applyUnlessSet applies values if the count of the calls of Set is still sets.
func (p *poller[T]) applyUnlessSet(sets uint64, values map[string]T) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sets != sets {
		return nil
	}
	return p.apply(values)
}

// failed reports the error of a load, unless the replica is shutting down.
func (p *poller[T]) failed(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return
	}
	g := p.group
	effect := "the last list still applies"
	if !g.loaded.Load() {
		effect = "that replica is not ready"
	}
	detail := fmt.Sprintf("its keys cannot be loaded on %s, so %s", g.app.svc.Node.ID(), effect)
	if p.failure.Swap(&attention.Finding{Kind: attention.Refused, Key: g.name, Detail: detail, Quote: err.Error()}) == nil {
		g.app.svc.Log.Warn("cannot load the keys of the group; retrying", "group", g.name, "error", err)
	}
}

// succeeded ends the report of a failure. The group lists a refusal of keys in the status itself.
func (p *poller[T]) succeeded(refusal error) {
	log := p.group.app.svc.Log
	if p.failure.Swap(nil) != nil {
		log.Info("loaded the keys of the group", "group", p.group.name)
	}
	if refusal != nil && !p.warned {
		log.Warn("keys of the group were refused", "group", p.group.name, "error", refusal)
	}
	p.warned = refusal != nil
}
