package main

import (
	"context"
	"log"
	"log/slog"
	"net/http"
	"time"

	"github.com/miwnode/miwnode"
)

// The functions in this file hold the snippets of docs/. They are compiled but not run, and
// TestDocs_GoSnippetsAreCompiled compares the pages with them.
var _ = []any{overview, configure, mount, groupOptions, outbox, worker, lockOrder}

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
	for l.Sleep(ctx, time.Second) { // false on a drain, or when ctx is done
		log.Printf("sending mail with fencing token %d", l.Token())
	}
	return nil
}

func configure(logger *slog.Logger, secretFile *string) (*miwnode.App, error) {
	app, err := miwnode.New(func(c *miwnode.Config) {
		c.Node.Bind, c.Node.Join, c.Node.BootstrapExpect = ":7400", []string{"app.internal"}, 3
		c.Logger, c.SecretFile = logger, *secretFile // from the program's own flag
	}, miwnode.FromEnv())
	return app, err
}

func mount(app *miwnode.App, mux *http.ServeMux) error {
	admin, err := app.AdminHandler() // fails without a token file
	if err != nil {
		return err
	}
	mux.Handle("/miw/", http.StripPrefix("/miw", admin))
	mux.Handle("/probes/", http.StripPrefix("/probes", app.ProbeHandler())) // healthz, readyz, servingz, metrics
	return nil
}

func outbox(app *miwnode.App, pending func() []string, send func(context.Context, string) error) {
	app.Singleton("outbox", func(ctx context.Context, l *miwnode.Lease) error {
		for l.Sleep(ctx, 5*time.Minute) { // sleeping is not a stall
			for _, m := range pending() {
				if err := send(ctx, m); err != nil {
					return err
				}
				l.Heartbeat()
			}
		}
		return nil
	}, func(c *miwnode.SingletonConfig) { c.StallTimeout = time.Minute })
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

func lockOrder(ctx context.Context, app *miwnode.App, id string, charge func(context.Context, string, uint64) error) error {
	lease, err := app.Acquire(ctx, "order:"+id, miwnode.WaitAtMost(5*time.Second))
	if err != nil {
		return err
	}
	defer lease.Release(ctx)
	return charge(lease.Context(), id, lease.Token())
}
