package miwnode_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/miwnode/miwnode"
)

// Each run of the singleton records a tick, and "miwnode jobs mailer" shows the recent ones.
func ExampleLease_Record() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		if err := l.Record(ctx, "sent"); err != nil {
			return err
		}
		lines <- "recorded a tick of " + l.Key()
		return nil
	})

	printNext(app, lines, 1)
	// Output: recorded a tick of mailer
}

func ExampleApp_Jobs() {
	app, cleanup := newExampleApp()
	defer cleanup()

	runUntil(app, func(ctx context.Context) {
		l, err := app.Acquire(ctx, "import")
		if err != nil {
			log.Fatal(err)
		}
		defer l.Release(ctx)
		for _, outcome := range []string{"imported", "empty"} {
			if err := l.Record(ctx, outcome); err != nil {
				log.Fatal(err)
			}
		}

		jobs, err := app.Jobs(ctx)
		if err != nil {
			log.Fatal(err)
		}
		for _, j := range jobs {
			fmt.Printf("%s: %d ticks, the last one %q\n", j.Key, j.Total, j.Outcome)
			fmt.Println("recent:", time.Since(j.LastAt) < time.Hour, "here:", j.NodeID == app.Node().ID())
		}
	})
	// Output:
	// import: 2 ticks, the last one "empty"
	// recent: true here: true
}
