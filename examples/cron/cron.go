// Package cron runs a job at fixed times on one instance of a service.
//
// Deprecated: It skips the times that fall due during a failover. Use miwnode.App.Schedule,
// as examples/schedule does.
package cron

import (
	"context"
	"time"

	"github.com/miwnode/miwnode/coord"
)

// Job runs at each due time. It must return soon after ctx is done, and pass the lease's token
// with every write.
type Job func(ctx context.Context, l *coord.Lease, due time.Time) error

// Run runs the job at every multiple of the interval, on one of the instances that call Run.
// It blocks until ctx is done or the node leaves. A due time at which no instance holds the
// lease is skipped. None is run twice, unless its job fails.
func Run(ctx context.Context, c coord.Cluster, name string, every time.Duration, job Job) error {
	return coord.NewRunner(c, "cron:"+name, func(ctx context.Context, l *coord.Lease) error {
		for {
			due := time.Now().Truncate(every).Add(every)
			t := time.NewTimer(time.Until(due))
			select {
			case <-t.C:
			case <-l.Draining(): // a deploy: another instance runs the next job
				t.Stop()
				return nil
			case <-ctx.Done(): // the lease is lost
				t.Stop()
				return context.Cause(ctx)
			}
			if err := l.Confirm(ctx); err != nil { // a round trip to the leader, unlike Valid
				return err
			}
			if err := job(ctx, l, due); err != nil {
				return err // after a backoff, any instance may take over
			}
			if _, err := coord.Record(ctx, c, coord.Execution{Key: name, Lease: l}); err != nil {
				return err
			}
		}
	}).Run(ctx)
}
