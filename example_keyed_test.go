package miwnode_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"time"

	"github.com/miwnode/miwnode"
)

type Tenant struct {
	Name  string
	Seats int
}

func loadTenants(context.Context) (map[string]Tenant, error) {
	return map[string]Tenant{"acme": {Name: "Acme", Seats: 20}}, nil // from your database
}

func newHandler(t Tenant) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, t.Name) })
}

func ExampleApp_Keyed() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	tenants := app.Keyed("tenants", func(ctx context.Context, id string, t Tenant, l *miwnode.Lease) error {
		return miwnode.Serve(ctx, l, newHandler(t))
	}, func(c *miwnode.KeyedConfig[Tenant]) {
		c.Weight = func(t Tenant) float64 { return float64(t.Seats) }
	})
	tenants.Poll(5*time.Second, loadTenants)
	mux.Handle("/tenants/{id}/", tenants.ByKey().Route(func(r *http.Request) string { return r.PathValue("id") }))
	go func() { log.Fatal(http.ListenAndServe(":8080", mux)) }()
	app.Main()
}

func ExampleServe_besideALoop() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	index := http.NewServeMux()
	refresh := func(ctx context.Context) error {
		<-ctx.Done() // keep the index up to date until then
		return nil
	}
	app.Singleton("index", func(ctx context.Context, l *miwnode.Lease) error {
		l.Go(func(ctx context.Context) error { return refresh(l.UntilDrain(ctx)) })
		return miwnode.Serve(ctx, l, index)
	})
	app.Main()
}

func ExampleConfig_around() {
	app, err := miwnode.New(miwnode.FromEnv(), func(c *miwnode.Config) {
		c.Around = func(ctx context.Context, info miwnode.RunInfo, run func(context.Context) error) error {
			began := time.Now()
			err := run(ctx) // a panic arrives as an error
			slog.Info("run ended", "kind", info.Kind, "key", info.Lease.Key(), "took", time.Since(began), "error", err)
			return err
		}
	})
	if err != nil {
		log.Fatal(err)
	}
	app.Main()
}
