package main

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"net/http"
	"time"

	"github.com/miwnode/miwnode"
)

// The functions in this file hold the snippets of docs/. They are compiled but not run, and
// TestDocs_GoSnippetsAreCompiled compares the pages with them.
var _ = []any{overview, configure, mount, acquire, groupOptions, outbox, saveShard, worker}

func overview(ctx context.Context, keys []string, consume func(context.Context, string, *miwnode.Lease) error, report func(context.Context, miwnode.ScheduleRun) error) error {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		return err
	}
	app.Singleton("mailer", sendMail)
	app.Group("shards", keys, consume)
	app.Schedule("report", "0 6 * * MON-FRI", report)
	return app.Run(ctx)
}

func sendMail(ctx context.Context, l *miwnode.Lease) error {
	for {
		log.Printf("sending mail with fencing token %d", l.Token())
		select {
		case <-time.After(time.Second):
		case <-l.Draining(): // a deploy, a drain or a move: finish and return
			return nil
		case <-ctx.Done(): // the lease is lost or the drain timed out: stop now
			return context.Cause(ctx)
		}
	}
}

func configure(logger *slog.Logger) (*miwnode.App, error) {
	app, err := miwnode.New(func(c *miwnode.Config) {
		c.Node.Bind, c.Node.Join, c.Node.BootstrapExpect = ":7400", []string{"app.internal"}, 3
		c.Logger = logger
	}, miwnode.FromEnv()) // MIW_SECRET or MIW_SECRET_FILE
	return app, err
}

func mount(app *miwnode.App, mux *http.ServeMux) error {
	admin, err := app.AdminHandler() // fails without a token file
	if err != nil {
		return err
	}
	mux.Handle("/miw/", http.StripPrefix("/miw", admin))
	mux.Handle("/probes/", http.StripPrefix("/probes", app.ProbeHandler())) // healthz, readyz, metrics
	return nil
}

func acquire(ctx context.Context, app *miwnode.App, export func(context.Context, int) error) error {
	lease, err := app.Acquire(ctx, "export", miwnode.Limit(2)) // waits for one of two slots
	if err != nil {
		return err
	}
	defer lease.Release(ctx)
	return export(lease.Context(), lease.Slot())
}

func outbox(app *miwnode.App, messages <-chan string, send func(context.Context, string) error) {
	app.Singleton("outbox", func(ctx context.Context, l *miwnode.Lease) error {
		for {
			l.Heartbeat()
			select {
			case m := <-messages:
				if err := send(ctx, m); err != nil {
					return err
				}
			case <-time.After(10 * time.Second): // idle work is not hung
			case <-l.Draining():
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
	}, func(c *miwnode.SingletonConfig) { c.StallTimeout = time.Minute })
}

func saveShard(ctx context.Context, l *miwnode.Lease, shard interface {
	http.Handler
	Encode() []byte
},
) error {
	err := miwnode.Serve(ctx, l, shard)
	// After a drain timeout, ctx is done but the lease is still held.
	return errors.Join(err, l.Checkpoint(context.WithoutCancel(ctx), shard.Encode()))
}

func groupOptions(app *miwnode.App, consume func(context.Context, string, *miwnode.Lease) error) {
	app.Group("shards", []string{"eu", "us"}, func(ctx context.Context, key string, l *miwnode.Lease) error {
		return consume(ctx, key, l)
	}, func(c *miwnode.GroupConfig) { c.DrainTimeout = time.Minute })
}

func worker(app *miwnode.App, reindex func(context.Context, string, uint64) error) {
	app.Worker("reindex", func(ctx context.Context, r miwnode.WorkerRun) error {
		return reindex(ctx, r.Args[0], r.Lease.Token()) // after nil, the worker is done
	}, func(s *miwnode.WorkerSpec) { s.Args = []string{"orders"} })
}
