package worker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

const (
	// runWatch is how long --wait watches the first run after a start or a reload.
	runWatch         = 2 * time.Second
	shownOutputLines = 20
)

// watchRun follows a worker that has just been started or loaded, until its new run has lasted for
// runWatch, and returns an error if a run has failed. before is the worker before the command. Failed
// runs have no events, so it polls.
func watchRun(ctx context.Context, a *cli.App, c *admin.Client, before, w wire.Worker) (wire.Worker, error) {
	since := w.ChangedAt.Add(-time.Second) // the clocks of the nodes may differ
	// Until the holder has noticed a reload, Failing describes the old code.
	for began := time.Now(); expectsRun(w) && time.Since(began) < runWatch; {
		var now wire.Worker
		err := syncutil.Sleep(ctx, runWatch/20)
		if err == nil {
			_, err = a.Call(ctx, c, admin.Request{Method: "GET", Path: workerPath(w.WorkerID)}, &now)
		}
		if errors.Is(context.Cause(ctx), cli.ErrWaitExpired) {
			a.Note("%s is loaded, but --wait expired before its new run had lasted %v", w.Name, runWatch)
			break
		}
		if err != nil {
			return w, workerWaitError(ctx, w, err)
		}
		if runIsAhead(before, w, now) {
			began = time.Now()
		}
		w = now
	}
	cause := runFailure(before, w, time.Now())
	if cause == nil {
		return w, nil
	}
	if output := recentOutput(context.WithoutCancel(ctx), a, c, w.WorkerID, since, shownOutputLines); output != "" {
		fmt.Fprintf(a.Stderr, "The last output of %s:\n%s\n", w.Name, output)
	}
	return w, fmt.Errorf("%s was loaded, but its run failed: %s; see miwnode worker logs", w.Name, workerErrorText(*cause))
}

// expectsRun reports whether the worker is running or about to be.
func expectsRun(w wire.Worker) bool { return w.State == "running" && w.Pause == nil && w.Lacks == "" }

// runIsAhead reports whether the run to watch had not begun at the last poll.
func runIsAhead(before, last, now wire.Worker) bool {
	moved := now.Token != last.Token && last.Failing == nil && now.Failing == nil
	return now.Switching || moved || wasStopping(before) && now.Token == before.Token
}

// wasStopping reports whether a worker had been stopped, but still had its lease.
func wasStopping(w wire.Worker) bool { return w.Token != 0 && w.State != "running" && !w.KeepsRunning }

// runFailure returns why the watched run of w has failed, or nil. A start does not restart a worker
// that is running, so an earlier failure does not count if the run after it has lasted.
func runFailure(before, w wire.Worker, now time.Time) *wire.WorkerError {
	f := w.Failing
	switch {
	case w.State == "failed":
		return w.Error
	case f == nil || w.Pause != nil:
		return nil
	}
	earlier := before.Failing != nil && before.Failing.At.Equal(f.At)
	if lasted := f.NextTry != nil && now.Sub(*f.NextTry) >= runWatch; earlier && lasted {
		return nil
	}
	return &f.Error
}
