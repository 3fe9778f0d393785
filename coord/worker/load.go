package worker

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

// loadResult is the result of one try at loading a source.
type loadResult struct {
	unit Unit
	code Code
	err  error
}

// slotTimeout is how long a load counts towards Config.MaxLoads, and so the longest that a
// hung load can delay others.
const slotTimeout = 10 * time.Second

// acquireSlot waits for a place in the semaphore slots. The caller must call done when its
// load is over.
func (c *Catalog) acquireSlot(ctx context.Context, slots chan struct{}) (done func(), err error) {
	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	free := sync.OnceFunc(func() { <-slots })
	timer := time.AfterFunc(slotTimeout, free)
	return func() {
		timer.Stop()
		free()
	}, nil
}

// loadCurrent loads the current source of a worker that this instance will run.
func (c *Catalog) loadCurrent(ctx context.Context, w *fsm.Worker) (Unit, error) {
	done, err := c.acquireSlot(ctx, c.slots)
	if err != nil {
		return nil, err
	}
	defer done()
	unit, _, _, fault := c.loadWithRetries(ctx, w, w.Current)
	if fault != nil {
		return nil, fault
	}
	return unit, nil
}

// loadWithRetries loads a source within Config.LoadTimeout and Config.LoadTries, and also
// returns the number of tries. The caller must hold a slot.
func (c *Catalog) loadWithRetries(ctx context.Context, w *fsm.Worker, src *fsm.Source) (Unit, Code, int, *Error) {
	c.loads.Add(1)
	defer c.loads.Add(-1)
	began := time.Now()
	timedOut := cancelcause.DeadlineExceeded(Errorf(TypeLoadTimeout, "not loaded within %v", c.cfg.LoadTimeout))
	limit, cancel := context.WithTimeoutCause(ctx, c.cfg.LoadTimeout, timedOut)
	defer cancel()
	backoff := coord.Backoff{Initial: c.cfg.LoadBackoff, Max: c.cfg.LoadTimeout, Jitter: -1}
	for n := 1; ; n++ {
		l := c.loadOnce(limit, w, src)
		fault := errorOf(l.err, TypeLoadFailed)
		if again := fault != nil && n < c.cfg.LoadTries && !permanent[fault.Type]; again && syncutil.Sleep(limit, backoff.Delay(n, 0)) == nil {
			c.log.Warn("worker load failed; retrying", slog.String("worker_id", w.ID), slog.Any("error", fault), slog.Int("try", n))
			continue
		}
		if fault != nil && limit.Err() != nil {
			fault = errorOf(context.Cause(limit), TypeLoadFailed)
		}
		if hook := c.cfg.Hooks.Loaded; hook != nil && ctx.Err() == nil {
			usercode.Logged(c.logOf(w), "hook", func() { hook(w.ID, w.Runtime, fault, time.Since(began)) })
		}
		return l.unit, l.code, n, fault
	}
}

// loadOnce makes one try. It returns when ctx is done, even if the Runtime does not.
func (c *Catalog) loadOnce(ctx context.Context, w *fsm.Worker, src *fsm.Source) loadResult {
	done := make(chan loadResult)
	c.loadCalls.Go(func() {
		var l loadResult
		l.err = callRuntime(c.logOf(w), "worker load", func() error {
			l = c.fetchAndLoad(ctx, w, src)
			return l.err
		})
		select {
		case done <- l:
		case <-ctx.Done():
			c.unload(w.ID, l.unit)
		}
	})
	select {
	case l := <-done:
		return l
	case <-ctx.Done():
		return loadResult{err: context.Cause(ctx)}
	}
}

// fetchAndLoad fetches the code, if the runtime needs any, and passes it to the Runtime.
func (c *Catalog) fetchAndLoad(ctx context.Context, w *fsm.Worker, src *fsm.Source) (l loadResult) {
	r := c.runtimes[w.Runtime]
	if r == nil {
		return loadResult{err: Errorf(TypeRuntimeMissing, "this instance has no runtime %q", w.Runtime)}
	}
	if w.Runtime != RuntimeFunc {
		if l.code, l.err = c.cfg.Artifacts.Fetch(ctx, src.Text, src.SHA256); l.err != nil {
			return l
		}
		// A Code that panics must do so here, and not later in the load driver.
		if digest, _ := l.code.SHA256(), l.code.Size(); src.SHA256 != "" && digest != src.SHA256 {
			return loadResult{err: Errorf(TypeDigestMismatch, "code has digest %s, want %s", digest, src.SHA256)}
		}
	}
	p := c.program(w, src, l.code)
	if n := w.NextSettings; n != nil && src == w.Next {
		p.Args, p.Env, p.Config = slices.Clone(n.Args), labelMap(n.Env), slices.Clone(n.Config)
		if l.err = r.Check(Spec{
			Name: w.Name, Runtime: w.Runtime, Source: src.Text, SHA256: src.SHA256, Tags: labelMap(w.Tags), StallTimeout: w.StallTimeout,
			Args: p.Args, Env: p.Env, Config: p.Config, Restart: n.Restart,
		}); l.err != nil {
			return l
		}
	}
	l.unit, l.err = r.Load(ctx, p)
	if l.err == nil && l.unit == nil {
		l.err = Errorf(TypeLoadFailed, "runtime %q returned neither a unit nor an error", w.Runtime)
	}
	return l
}

func (c *Catalog) program(w *fsm.Worker, src *fsm.Source, code Code) Program {
	return Program{
		WorkerID: w.ID, Name: w.Name, Source: src.Text, Code: code, Log: c.logOf(w),
		Args: slices.Clone(w.Args), Env: labelMap(w.Env), Config: slices.Clone(w.Config),
	}
}

func (c *Catalog) logOf(w *fsm.Worker) *slog.Logger {
	return c.log.With(slog.String("worker", w.Name), slog.String("worker_id", w.ID))
}

func labelMap(labels []fsm.Label) map[string]string {
	m := make(map[string]string, len(labels))
	for _, l := range labels {
		m[l.Key] = l.Value
	}
	return m
}

// unload unloads a unit, which may be nil, and logs any failure.
func (c *Catalog) unload(id string, unit Unit) {
	if unit == nil {
		return
	}
	log := c.log.With(slog.String("worker_id", id))
	if err := callRuntime(log, "worker unload", unit.Unload); err != nil {
		log.Warn("worker unload failed", slog.Any("error", err))
	}
}
