package main

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/miwnode/miwnode"
)

// service is one replica.
type service struct {
	app     *miwnode.App
	db      *pgxpool.Pool
	tenants *miwnode.Keyed[Tenant]
	nightly *miwnode.Schedules
}

// declare declares the work of a replica, and returns its routes.
func declare(app *miwnode.App, db *pgxpool.Pool) http.Handler {
	s := &service{app: app, db: db}
	app.Once("schema-1", func(ctx context.Context, _ *miwnode.Lease) error {
		_, err := db.Exec(ctx, schema)
		return err
	})
	s.tenants = app.Keyed("tenants", s.runTenant, func(c *miwnode.KeyedConfig[Tenant]) {
		c.Labels = func(t Tenant) map[string]string { return map[string]string{"plan": t.Plan} }
		c.StallTimeout = time.Minute
	})
	s.tenants.Poll(5*time.Second, s.loadTenants)
	s.nightly = app.Schedules("nightly", s.invoice, func(c *miwnode.ScheduleConfig) {
		c.Retries, c.RetryLost = 3, 3
		c.Timeout, c.MaxConcurrent = time.Minute, 4
	})

	mux := http.NewServeMux()
	mux.Handle("/tenants/{id}/", s.tenants.ByKey().Route(func(r *http.Request) string { return r.PathValue("id") }))
	mux.Handle("/tenants.Events/", s.tenants.ByKey().Route(func(r *http.Request) string { return r.Header.Get("Tenant") }))
	return mux
}

func (s *service) loadTenants(ctx context.Context) (map[string]Tenant, error) {
	list, err := listTenants(ctx, s.db)
	if err != nil {
		return nil, err
	}
	tenants, times := map[string]Tenant{}, map[string]string{}
	for _, t := range list {
		tenants[t.ID], times[t.ID] = t, t.Nightly
	}
	_ = s.nightly.Set(times) // the cluster's status lists an invalid expression
	return tenants, nil
}

// runTenant runs on the replica that owns the tenant, and again whenever its row changes.
func (s *service) runTenant(ctx context.Context, _ string, t Tenant, l *miwnode.Lease) error {
	store, err := openStore(ctx, t, l)
	if err != nil {
		return err
	}
	defer store.db.Close()
	o := &owner{tenant: t, store: store, node: s.app.Node().ID()}
	handler, stop := o.handler()
	defer stop()

	l.Go(o.relay)
	return miwnode.Serve(ctx, l, handler)
}

func (s *service) invoice(ctx context.Context, id string, r miwnode.ScheduleRun) error {
	t, ok := s.tenants.Get(id)
	if !ok {
		return errors.New("the tenant is not loaded")
	}
	store, err := openStore(ctx, t, r.Lease)
	if err != nil {
		return err
	}
	defer store.db.Close()
	return store.invoice(ctx, r.Due)
}
