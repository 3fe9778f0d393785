package main

// This file has the code that the service needs only because it runs on miwnode.

import (
	"context"
	"fmt"
	"log"
	"net/http"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/miwnode/miwnode"
)

// serve runs until SIGTERM. The server stops last, because it forwards requests while the tenants move away.
func serve(app *miwnode.App, server *http.Server) error {
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()
	app.Main()
	return server.Shutdown(context.Background())
}

// fenced runs do in a transaction, unless a later holder of the lease has written. examples/postgres explains how.
func fenced(ctx context.Context, db *pgxpool.Pool, l *miwnode.Lease, do func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		result, err := tx.Exec(ctx, `INSERT INTO fences (key, token) VALUES ($1, $2)
			ON CONFLICT (key) DO UPDATE SET token = excluded.token WHERE fences.token <= excluded.token`, l.Key(), l.Token())
		if err != nil {
			return err
		}
		if result.RowsAffected() == 0 {
			return fmt.Errorf("a later holder of %s has taken over", l.Key())
		}
		return do(tx)
	})
}
