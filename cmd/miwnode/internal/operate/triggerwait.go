package operate

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// recheckInterval is how long --wait goes without reading the schedule if there is no event.
const recheckInterval = time.Second

// readSchedule returns a schedule with every change that has completed.
func readSchedule(ctx context.Context, a *cli.App, c *admin.Client, path string) (s wire.Schedule, err error) {
	_, err = a.Call(ctx, c, admin.Request{Method: "GET", Path: path, Query: url.Values{"consistency": {"linearizable"}}}, &s)
	return s, err
}

// awaitRun follows a triggered run, through outages, until its last attempt has ended. It returns
// the report of a success, or an error with the exit code.
func awaitRun(ctx context.Context, a *cli.App, c *admin.Client, path string, t *triggeredRun, wait cli.WaitFlag) (string, error) {
	ctx, cancel := wait.Limit(ctx)
	defer cancel()
	ctx, stop := cli.Interruptible(ctx)
	defer stop()
	last := progress{text: "the run has not started"}
	for ctx.Err() == nil {
		s, err := readSchedule(ctx, a, c, path)
		var now progress
		switch {
		case err == nil:
			if now, err = t.follow(s); now.done || err != nil {
				return now.text, err
			}
		case ctx.Err() != nil:
			continue
		case cli.IsTransient(err):
			now = progress{text: "the state of the run is unknown: " + cli.ErrorText(err), notable: true}
		default:
			return "", err
		}
		if now.notable && now != last {
			a.Note("%s; waiting", now.text)
		}
		last = now
		awaitChange(ctx, c, s)
	}
	if sig, ok := errors.AsType[*cli.SignalError](context.Cause(ctx)); ok {
		return "", cli.WithExitCode(cli.ExitSignal+int(sig.Signal), fmt.Errorf("%v: %s; the trigger still applies", sig, last.text))
	}
	return "", cli.WithExitCode(cli.ExitWaitTimeout, fmt.Errorf("wait timed out: %s; the trigger still applies", last.text))
}

// awaitChange returns at the next event of s, or after recheckInterval. s is zero if it could not be read.
func awaitChange(ctx context.Context, c *admin.Client, s wire.Schedule) {
	ctx, cancel := context.WithTimeout(ctx, recheckInterval)
	defer cancel()
	q := url.Values{"key": {fsm.WorkloadKey(fsm.SchedulesGroup, s.Name)}, "since": {strconv.FormatUint(s.Revision, 10)}}
	if s.Name == "" || c.Events(ctx, q, recheckInterval, func(admin.StreamEvent) bool { return false }) != nil {
		<-ctx.Done()
	}
}
