package harness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/platform/sysproc"
)

// settle waits for the cluster to recover and then records its final state. It waits less if
// the run was interrupted.
func (h *harness) settle(ctx context.Context) {
	h.t.setStage("faults healed, waiting for recovery")
	h.goClients.calm()
	hctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), h.t.TTL+40*time.Second) // a node with a failed disk takes a TTL to stop
	defer cancel()
	for _, n := range h.present() {
		if err := h.Start(n, false); err != nil {
			h.r.Notef(n, "start: %v", err)
		}
		if err := h.WaitReady(hctx, n); err != nil {
			h.r.Found(CheckRecovery, "%s is not ready although all faults are healed: %v; %s", n, err, h.lastLine(n))
		}
	}
	for _, n := range h.present() {
		if err := h.Undrain(hctx, n); err != nil {
			h.r.Notef(n, "%v", err)
		}
	}
	// A key that is not running a second after the widest bound fails the take-over check.
	if h.awaitAllRunning(hctx, h.r.h.Meta.Bounds.takeOver()+time.Second) && ctx.Err() == nil {
		sleep(hctx, h.t.TTL/2)
	}
	h.goClients.Settle(ctx)
	h.closeGoClients()
	h.t.setStage("comparing replicas, events and totals")
	h.stop()
	h.operators.Wait()
	rctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 80*time.Second)
	defer cancel()
	ids := h.recordWorkers(rctx)
	h.checkOneCluster(rctx)
	h.recordFinalState(rctx)
	h.stopWatching()
	h.clients.Wait()
	h.deleteWorkers(rctx, ids)
	h.measure(rctx, After)
}

// recordFinalState records the job totals, replica hashes and events of every node, after the
// clients have stopped.
func (h *harness) recordFinalState(ctx context.Context) {
	for i := range tortureJobs {
		jobs := &JobClient{Name: "auditor", R: h.r, Rng: rand.New(rand.NewPCG(uint64(h.t.Seed), 1000)), Nodes: h.present(), Endpoint: h.up}
		for _, n := range h.present() {
			jobs.ReadTotal(ctx, tortureJobs[i], n)
		}
	}
	together := false
	for range 60 {
		if together = h.SampleCopies(ctx); together {
			break
		}
		sleep(ctx, 100*time.Millisecond)
	}
	if !together {
		h.r.Notef("", "the replicas were never sampled at the same revision")
	}
	sleep(ctx, 300*time.Millisecond) // let the readers catch up
	h.r.ReadUntil()
	for _, n := range h.present() {
		if err := h.API(n).Replay(ctx, h.r, n+"/replay"); err != nil {
			h.r.Notef(n, "replay events: %v", err)
		}
	}
}

// measure records the resource use of the idle nodes. After the faults, it retries for a while
// to let them release resources.
func (h *harness) measure(ctx context.Context, when GaugeTime) {
	h.awaitBalance(ctx)
	var gauges []Gauge
	for try := 0; ; try++ {
		for _, n := range h.Nodes() {
			h.API(n).c.Close() // do not count the harness's idle connections against the node
		}
		sleep(ctx, 100*time.Millisecond)
		gauges = h.gauges(ctx, when)
		history := &History{Gauges: append(slices.Clone(h.before()), gauges...), Meta: Meta{Nodes: h.Nodes()}}
		if when == Before || checkLeaks(history).OK || try == 10 || !sleep(ctx, time.Second) {
			break
		}
	}
	for _, g := range gauges {
		h.r.Gauge(g)
	}
}

// gauges samples the resource use of every running node.
func (h *harness) gauges(ctx context.Context, when GaugeTime) (all []Gauge) {
	for _, n := range h.Nodes() {
		if g, ok := h.gauge(ctx, n); ok {
			g.When = when
			if g.Goroutines > 0 {
				g.Goroutines = max(0, g.Goroutines-goroutinesPerRun*h.obs.bulkRuns(n))
			}
			all = append(all, g)
		}
	}
	return all
}

func (h *harness) before() []Gauge {
	h.r.mu.Lock()
	defer h.r.mu.Unlock()
	return h.r.h.Gauges
}

// stopAll stops the nodes gracefully and records any process that outlives them.
func (h *harness) stopAll() {
	h.t.setStage("stopping nodes")
	h.r.Fault(FaultEnd, h.Nodes(), "cluster shutdown")
	h.mu.Lock()
	h.ending = true
	h.mu.Unlock()
	h.stop()
	h.stopWatching()
	var wg sync.WaitGroup
	for _, n := range h.Nodes() {
		wg.Go(func() { h.leave(n) })
	}
	wg.Wait()
	h.clients.Wait()
	h.watchers.Wait()
	const patience = 5 * time.Second
	for until := h.r.Now() + patience; ; {
		left := marked(h.dir)
		if len(left) == 0 {
			break
		}
		if h.r.Now() > until {
			for pid, node := range left {
				h.r.Found(CheckLeaks, "process %d of %s is still running %v after its node stopped: %s", pid, node, patience, commandLine(pid))
			}
			break
		}
		sleep(context.Background(), 50*time.Millisecond)
	}
	h.obs.Close()
}

// kill kills all processes of the cluster.
func (h *harness) kill() {
	h.mu.Lock()
	h.ending = true
	h.mu.Unlock()
	if h.stop != nil {
		h.stop()
		h.stopWatching()
	}
	if h.goClients != nil {
		h.goClients.cancel()
	}
	for range 5 { // a process may have forked just before it was killed
		left := marked(h.dir)
		if len(left) == 0 {
			return
		}
		for pid := range left {
			sysproc.Kill(pid)
		}
		sleep(context.Background(), 50*time.Millisecond)
	}
}

// close removes all processes, cgroups, namespaces, mounts and files of the run.
func (h *harness) close() (err error) {
	h.kill()
	if h.limits != nil {
		err = h.limits.RemoveAll()
	}
	if h.Processes != nil {
		h.clients.Wait()
		h.operators.Wait()
		h.watchers.Wait()
	}
	if h.obs != nil {
		h.obs.Close()
	}
	if h.net != nil {
		h.net.Close()
	}
	if h.disks != nil {
		h.disks.Close()
	}
	if err := errors.Join(err, os.RemoveAll(h.dir)); err != nil {
		return fmt.Errorf("torture: clean up: %w", err)
	}
	return nil
}

// keepLogs copies the nodes' logs into the report.
func (h *harness) keepLogs() error {
	if h.Processes == nil {
		return nil
	}
	to := filepath.Join(h.t.Report, "logs")
	if err := os.MkdirAll(to, 0o755); err != nil {
		return fmt.Errorf("save logs: %w", err)
	}
	var errs []error
	for _, n := range h.Nodes() {
		if err := copyFile(filepath.Join(to, n+".log"), h.log(n)); err != nil && !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, fmt.Errorf("save logs: %w", err))
		}
	}
	return errors.Join(errs...)
}

// keepDataDirs copies the nodes' data directories into the report of a failed run.
func (h *harness) keepDataDirs() error {
	var errs []error
	for _, n := range h.Nodes() {
		from, to := filepath.Join(h.dir, n), filepath.Join(h.t.Report, "nodes", n)
		errs = append(errs, filepath.WalkDir(from, func(path string, d os.DirEntry, err error) error {
			if err != nil {
				return fmt.Errorf("save data directories: %w", err)
			}
			at := filepath.Join(to, strings.TrimPrefix(path, from))
			switch {
			case d.IsDir():
				return os.MkdirAll(at, 0o755)
			case d.Type().IsRegular():
				return copyFile(at, path)
			}
			return nil
		}))
	}
	return errors.Join(errs...)
}

func copyFile(to, from string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	if _, err := io.Copy(out, in); err != nil {
		out.Close()
		return err
	}
	return out.Close()
}

// Replay records the events that the node still retains without a gap.
func (e *HTTPEndpoint) Replay(ctx context.Context, r *Recorder, reader string) error {
	rctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	all, err := e.c.PastEvents(rctx, url.Values{"since": {"0"}})
	start, resync := 0, false
	for i, s := range all {
		if s.Type == "resync" {
			start = i // the events before it have gaps
		}
	}
	for _, s := range all[start:] {
		if s.Type == "resync" {
			resync = true
			continue
		}
		v, derr := decodeEvent(s.Data, reader)
		if derr != nil {
			return fmt.Errorf("event %s: %w", s.ID, derr)
		}
		v.Resync, resync = resync, false
		r.Event(v)
	}
	return err
}
