package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

const fenceSchema = `CREATE TABLE IF NOT EXISTS fences (key text PRIMARY KEY, token bigint NOT NULL)`

// raiseFence changes no row if a larger token has been committed. It locks the key's row until
// the transaction ends. If it has to wait for that lock, it compares the token again afterwards.
const raiseFence = `
	INSERT INTO fences (key, token) VALUES ($1, $2)
	ON CONFLICT (key) DO UPDATE SET token = excluded.token
	WHERE fences.token <= excluded.token`

// limitStall ends a transaction whose client is paused or gone. Its lock would otherwise keep
// the next holder waiting.
const limitStall = `SET LOCAL idle_in_transaction_session_timeout = '5s'`

var errFenced = errors.New("a later holder has taken over")

// fenced runs do in a transaction, unless one with a larger token for key has committed. The
// transactions of a key run one after the other, in the order of their tokens.
func fenced(ctx context.Context, db *pgx.Conn, key string, token uint64, do func(pgx.Tx) error) error {
	// At this level, do sees what was committed while the fence waited for its lock.
	return pgx.BeginTxFunc(ctx, db, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, limitStall); err != nil {
			return err
		}
		result, err := tx.Exec(ctx, raiseFence, key, token)
		if err != nil {
			return err
		}
		if result.RowsAffected() == 0 {
			return fmt.Errorf("token %d was rejected: %w", token, errFenced)
		}
		return do(tx)
	})
}
