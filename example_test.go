package miwnode_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/miwnode/miwnode"
)

func Example() {
	dir, err := os.MkdirTemp("", "miwnode")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	// A deployed service passes miwnode.FromEnv().
	app, err := miwnode.New(func(c *miwnode.Config) {
		c.Node.DataDir, c.Logger = dir, slog.New(slog.DiscardHandler)
	})
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		fmt.Println("holding", l.Key())
		stop() // as SIGTERM would
		for l.Sleep(ctx, time.Minute) {
			fmt.Println("sending mail")
		}
		fmt.Println("finishing")
		return nil
	})
	if err := app.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// holding mailer
	// finishing
}
