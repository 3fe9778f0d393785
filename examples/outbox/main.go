// Command outbox publishes the rows of a partitioned outbox table in order. Run it twice to see
// that each partition continues where its last owner stopped.
package main

import (
	"cmp"
	"context"
	"log"
	"strconv"
	"time"

	"github.com/miwnode/miwnode"
)

func main() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	declare(app, func(_ context.Context, partition string, offset int) (int, error) {
		time.Sleep(time.Second) // in place of a database and a broker
		log.Printf("published row %d of partition %s", offset, partition)
		return 1, nil
	})
	app.Main()
}

// publishFunc publishes a batch of rows, starting at offset, and returns their number. A crash
// before the checkpoint repeats the batch, so receivers must ignore duplicates.
type publishFunc func(ctx context.Context, partition string, offset int) (int, error)

func declare(app *miwnode.App, publish publishFunc) {
	app.Group("outbox", miwnode.Shards(4), func(ctx context.Context, partition string, l *miwnode.Lease) error {
		saved, err := l.LastCheckpoint(ctx) // nil if there is none
		if err != nil {
			return err
		}
		offset, err := strconv.Atoi(cmp.Or(string(saved), "0"))
		if err != nil {
			return err
		}
		for {
			n, err := publish(ctx, partition, offset)
			if err != nil || n == 0 {
				return err // after nil, the work is called again in 2s
			}
			offset += n
			if err := l.Checkpoint(ctx, []byte(strconv.Itoa(offset))); err != nil {
				return err
			}
			if !l.Sleep(ctx, 0) {
				return nil // the next owner repeats nothing
			}
		}
	})
}
