package jepsen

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
	"syscall"
	"time"
)

// settle waits until the cluster is whole again and at rest, and compares. A run
// that was stopped early waits less.
func (h *harness) settle(ctx context.Context) {
	h.t.setStage("healed: waiting until all is well again")
	hctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), h.t.TTL+40*time.Second) // a node whose disk failed takes a TTL to stop
	defer cancel()
	for _, n := range h.present() {
		if err := h.Start(n, false); err != nil {
			h.r.Notef(n, "start: %v", err)
		}
		if err := h.WaitReady(hctx, n); err != nil {
			h.r.Found(CheckRecovery, "%s is not ready though all is healed: %v; %s", n, err, h.lastLine(n))
		}
	}
	for _, n := range h.present() {
		if err := h.Undrain(hctx, n); err != nil {
			h.r.Notef(n, "%v", err)
		}
	}
	// Whatever is not running after the widest bound, and a second, is a fault.
	if h.awaitAllRunning(hctx, h.r.h.Meta.Bounds.takeOver()+time.Second) && ctx.Err() == nil {
		sleep(hctx, h.t.TTL/2)
	}
	h.t.setStage("at rest: comparing copies, events and totals")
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

// recordFinalState compares what the nodes have when nobody asks them for anything new.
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
		h.r.Notef("", "the copies were never seen at one revision")
	}
	sleep(ctx, 300*time.Millisecond) // what readers are still to get
	h.r.ReadUntil()
	for _, n := range h.present() {
		if err := h.API(n).Replay(ctx, h.r, n+"/replay"); err != nil {
			h.r.Notef(n, "replay of events: %v", err)
		}
	}
}

// measure notes what the processes have of the machine, at rest: what goes back
// slowly is given time.
func (h *harness) measure(ctx context.Context, when GaugeTime) {
	var gauges []Gauge
	for try := 0; ; try++ {
		for _, n := range h.Nodes() {
			h.API(n).c.Close() // idle connections are ours, not the node's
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

// gauges are what the processes that live have now.
func (h *harness) gauges(ctx context.Context, when GaugeTime) (all []Gauge) {
	for _, n := range h.Nodes() {
		if g, ok := h.gauge(ctx, n); ok {
			g.When = when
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

// stopAll ends the nodes gracefully and sees that nothing of them is left.
func (h *harness) stopAll() {
	h.t.setStage("ending")
	h.r.Fault(FaultEnd, h.Nodes(), "the nodes end")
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
				h.r.Found(CheckLeaks, "process %d of %s is there %v after its node has ended: %s", pid, node, patience, commandLine(pid))
			}
			break
		}
		sleep(context.Background(), 50*time.Millisecond)
	}
	h.obs.Close()
}

// kill ends everything at once.
func (h *harness) kill() {
	h.mu.Lock()
	h.ending = true
	h.mu.Unlock()
	if h.stop != nil {
		h.stop()
		h.stopWatching()
	}
	for range 5 { // what is killed may just have started something
		left := marked(h.dir)
		if len(left) == 0 {
			return
		}
		for pid := range left {
			_ = syscall.Kill(pid, syscall.SIGKILL) // gone already
		}
		sleep(context.Background(), 50*time.Millisecond)
	}
}

// close leaves nothing on the machine.
func (h *harness) close() error {
	h.kill()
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
	if err := os.RemoveAll(h.dir); err != nil {
		return fmt.Errorf("torture: could not leave the machine as it was: %w", err)
	}
	return nil
}

// keepLogs copies the nodes' logs into the report, and what a node tells of owners.
func (h *harness) keepLogs() error {
	if h.Processes == nil {
		return nil
	}
	to := filepath.Join(h.t.Report, "logs")
	if err := os.MkdirAll(to, 0o755); err != nil {
		return fmt.Errorf("keep logs: %w", err)
	}
	var errs []error
	for _, n := range h.Nodes() {
		if err := copyFile(filepath.Join(to, n+".log"), h.log(n)); err != nil && !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, fmt.Errorf("keep logs: %w", err))
		}
	}
	return errors.Join(errs...)
}

// keepDataDirs copies the nodes' data folders into the report of a failed run.
func (h *harness) keepDataDirs() error {
	var errs []error
	for _, n := range h.Nodes() {
		from, to := filepath.Join(h.dir, n), filepath.Join(h.t.Report, "nodes", n)
		errs = append(errs, filepath.WalkDir(from, func(path string, d os.DirEntry, err error) error {
			if err != nil {
				return fmt.Errorf("keep folders: %w", err)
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

// Replay hands every event that the node still has to the recorder.
func (e *HTTPEndpoint) Replay(ctx context.Context, r *Recorder, reader string) error {
	rctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	all, err := e.c.PastEvents(rctx, url.Values{"since": {"0"}})
	resync := false
	for _, s := range all {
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
