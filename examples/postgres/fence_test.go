//go:build unix

package main

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
)

func TestProcess_Fence(t *testing.T) {
	if testing.Short() {
		t.Skip("starts PostgreSQL and nodes")
	}
	pg, miwnode := startPostgres(t), buildMiwnode(t)

	// pausedWrite pauses a holder until it has a successor, and then has it write.
	pausedWrite := func(t *testing.T, args ...string) (db *database, former, successor *writer) {
		db, addr := pg.create(t), startNode(t, miwnode)
		former = startWriter(t, db, addr, args...)
		former.expect("holding token")
		former.send("before the pause")
		former.expect("wrote 1")
		successor = startWriter(t, db, addr, args...)
		former.signal(syscall.SIGSTOP)
		successor.expect("holding token")
		former.signal(syscall.SIGCONT)
		former.send("after the pause") // before the successor's first write
		return db, former, successor
	}

	// The cases mostly wait, so they all run at once, whatever -parallel is.
	together(t, map[string]func(*testing.T){
		"a paused holder is rejected": func(t *testing.T) {
			db, former, successor := pausedWrite(t)
			former.expect("was rejected: a later holder has taken over")
			successor.send("successor")
			successor.expect("wrote 2")
			db.expectJournal("1 before the pause, 2 successor")
		},
		"without the fence a number is used twice": func(t *testing.T) {
			db, former, successor := pausedWrite(t, "-no-fence")
			former.expect("wrote 2")
			successor.send("successor")
			successor.expect("wrote 2")
			db.expectJournal("1 before the pause, 2 after the pause, 2 successor")
		},
		"a holder paused in a transaction is rolled back": func(t *testing.T) {
			db, addr := pg.create(t), startNode(t, miwnode)
			former := startWriter(t, db, addr)
			former.expect("holding token")

			// The table lock stops it between the fence and its commit.
			blocker := db.connect()
			_, err := blocker.Exec(t.Context(), "BEGIN; LOCK TABLE journal")
			check(t, err)
			former.send("in flight")
			db.awaitBlocked()
			former.signal(syscall.SIGSTOP)
			_, err = blocker.Exec(t.Context(), "COMMIT")
			check(t, err)

			successor := startWriter(t, db, addr)
			successor.expect("holding token")
			successor.send("successor")
			successor.expect("wrote 1")
			former.signal(syscall.SIGCONT)
			former.expect("write 1: ")
			db.expectJournal("1 successor")
		},
		"the successor sees a transaction that was in flight": func(t *testing.T) {
			db := pg.create(t)
			check(t, overlap(t, db, 1, 2))
			db.expectJournal("1 token 1, 2 token 2")
		},
		"a write that waited for the successor is rejected": func(t *testing.T) {
			db := pg.create(t)
			if err := overlap(t, db, 2, 1); !errors.Is(err, errFenced) {
				t.Errorf("got %v, want %v", err, errFenced)
			}
			db.expectJournal("1 token 2")
		},
	})
}

// overlap starts a transaction with the second token while one with the first token is open,
// and returns the result of the second. Each appends to the journal.
func overlap(t *testing.T, db *database, first, second uint64) error {
	ctx, a, b := t.Context(), db.connect(), db.connect()
	write := func(tx pgx.Tx, token uint64) error {
		_, err := tx.Exec(ctx, `INSERT INTO journal SELECT count(*) + 1, $1 FROM journal`, fmt.Sprint("token ", token))
		return err
	}
	_, err := a.Exec(ctx, fenceSchema+";"+schema)
	check(t, err)
	check(t, fenced(ctx, a, key, 1, func(pgx.Tx) error { return nil }))

	result := make(chan error, 1)
	check(t, fenced(ctx, a, key, first, func(tx pgx.Tx) error {
		go func() { result <- fenced(ctx, b, key, second, func(tx pgx.Tx) error { return write(tx, second) }) }()
		db.awaitBlocked()
		return write(tx, first)
	}))
	return <-result
}
