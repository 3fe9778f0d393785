// Command postgres numbers the lines of its input and stores them in PostgreSQL. It counts in
// memory, so two writers would use a number twice. A lease selects one writer, and the database
// rejects a former one by its fencing token.
//
// The PG* variables select the database, and the MIW_* variables the cluster.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/miwnode/miwnode/client"
)

const (
	key    = "journal"
	schema = `CREATE TABLE IF NOT EXISTS journal (number bigint NOT NULL, line text NOT NULL)`
)

func main() {
	noFence := flag.Bool("no-fence", false, "rely on the lease alone, to see what goes wrong")
	flag.Parse()
	log.SetFlags(0)
	if err := run(context.Background(), *noFence); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, noFence bool) error {
	db, err := pgx.Connect(ctx, "")
	if err != nil {
		return err
	}
	defer db.Close(ctx)

	cfg, err := client.FromEnv()
	if err != nil {
		return err
	}
	cfg.TTL = 5 * time.Second
	cluster, err := client.New(cfg)
	if err != nil {
		return err
	}
	defer cluster.Close()
	fmt.Println("waiting for the lease")
	lease, err := cluster.Acquire(ctx, key)
	if err != nil {
		return err
	}
	defer lease.Release(ctx)

	if _, err := db.Exec(ctx, fenceSchema+";"+schema); err != nil {
		return err
	}
	transact := func(do func(pgx.Tx) error) error {
		if noFence {
			return pgx.BeginFunc(ctx, db, do)
		}
		return fenced(ctx, db, key, lease.Token(), do)
	}

	// The first read goes through the fence too. From then on, no former holder can change
	// what was read.
	var number int64
	err = transact(func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, `SELECT coalesce(max(number), 0) FROM journal`).Scan(&number)
	})
	if err != nil {
		return err
	}
	fmt.Printf("holding token %d\n", lease.Token())

	// A service would also stop when lease.Context() is done. This loop does not, so that it
	// always acts like one that was paused just after that check.
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		number++
		err := transact(func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `INSERT INTO journal (number, line) VALUES ($1, $2)`, number, lines.Text())
			return err
		})
		if err != nil {
			return fmt.Errorf("write %d: %w", number, err)
		}
		fmt.Printf("wrote %d\n", number)
	}
	return lines.Err()
}
