package main

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/miwnode/miwnode"
)

const schema = `
	CREATE TABLE IF NOT EXISTS tenants (
		id      text PRIMARY KEY,
		dsn     text NOT NULL DEFAULT '',
		plan    text NOT NULL DEFAULT 'free',
		nightly text NOT NULL DEFAULT '0 3 * * *'
	);
	CREATE TABLE IF NOT EXISTS fences (key text PRIMARY KEY, token bigint NOT NULL);
	CREATE TABLE IF NOT EXISTS outbox (id bigserial PRIMARY KEY, tenant text NOT NULL, payload text NOT NULL);
	CREATE INDEX IF NOT EXISTS outbox_tenant ON outbox (tenant, id);
	CREATE TABLE IF NOT EXISTS delivered (
		seq     bigserial PRIMARY KEY,
		tenant  text NOT NULL,
		payload text NOT NULL,
		token   bigint NOT NULL,
		at      timestamptz NOT NULL DEFAULT now()
	);
	CREATE TABLE IF NOT EXISTS invoices (tenant text, due timestamptz, events bigint NOT NULL, PRIMARY KEY (tenant, due))`

// Tenant is a row of the table tenants.
type Tenant struct {
	ID      string
	DSN     string // how it logs in to the database; the PG* variables supply what is missing
	Plan    string // "free" or "pro"
	Nightly string // when it is invoiced, as a cron expression
}

func listTenants(ctx context.Context, db *pgxpool.Pool) ([]Tenant, error) {
	rows, _ := db.Query(ctx, `SELECT id, dsn, plan, nightly FROM tenants`) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowToStructByName[Tenant])
}

// store writes the rows of one tenant under a lease.
type store struct {
	db     *pgxpool.Pool
	tenant string
	lease  *miwnode.Lease
}

// openStore connects with the tenant's own login. The caller must close the pool.
func openStore(ctx context.Context, t Tenant, l *miwnode.Lease) (*store, error) {
	cfg, err := pgxpool.ParseConfig(t.DSN)
	if err != nil {
		return nil, err
	}
	cfg.MaxConns = 2
	cfg.ConnConfig.RuntimeParams["idle_in_transaction_session_timeout"] = "5s" // a paused owner would block its successor
	db, err := pgxpool.NewWithConfig(ctx, cfg)
	return &store{db: db, tenant: t.ID, lease: l}, err
}

// write runs a fenced statement whose first argument is the tenant, and returns the number of its rows.
func (s *store) write(ctx context.Context, sql string, args ...any) (rows int64, err error) {
	err = fenced(ctx, s.db, s.lease, func(tx pgx.Tx) error {
		result, err := tx.Exec(ctx, sql, append([]any{s.tenant}, args...)...)
		rows = result.RowsAffected()
		return err
	})
	return rows, err
}

func (s *store) enqueue(ctx context.Context, payload string) error {
	_, err := s.write(ctx, `INSERT INTO outbox (tenant, payload) VALUES ($1, $2)`, payload)
	return err
}

// deliver moves the oldest events out of the outbox. A real service would send them to a broker.
func (s *store) deliver(ctx context.Context) (events int64, err error) {
	return s.write(ctx, `
		WITH batch AS (DELETE FROM outbox WHERE id IN (SELECT id FROM outbox WHERE tenant = $1 ORDER BY id LIMIT 1000) RETURNING *)
		INSERT INTO delivered (tenant, payload, token) SELECT tenant, payload, $2 FROM batch ORDER BY id`, s.lease.Token())
}

// invoice counts the events of the day before due. It is safe to repeat.
func (s *store) invoice(ctx context.Context, due time.Time) error {
	_, err := s.write(ctx, `
		INSERT INTO invoices (tenant, due, events)
		SELECT $1, $2, count(*) FROM delivered WHERE tenant = $1 AND at >= $2::timestamptz - interval '1 day' AND at < $2
		ON CONFLICT DO NOTHING`, due)
	return err
}
