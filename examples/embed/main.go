// Command embed is a program that embeds a node and runs a singleton. It starts
// a cluster of one node and logs a line every second until it is interrupted:
//
//	go run ./examples/embed
//
// The Go snippets in README.md and docs/ are copied from this directory.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/node"
)

func main() {
	guard.Main() // must be the first call in main

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, node.Config{DataDir: "miw-data"}); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, cfg node.Config) error {
	n, err := node.New(cfg)
	if err != nil {
		return err
	}
	mailer := coord.NewRunner(n, "mailer", sendMail)

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return n.Run(ctx) })
	g.Go(func() error { return mailer.Run(ctx) })
	return g.Wait()
}

// sendMail runs in one process of the cluster at a time.
func sendMail(ctx context.Context, l *coord.Lease) error {
	for {
		log.Printf("sending mail with fencing token %d", l.Token())
		select {
		case <-time.After(time.Second):
		case <-l.Draining(): // a deploy or a drain: finish and return
			return nil
		case <-ctx.Done(): // the lease is lost or the drain timed out: stop now
			return context.Cause(ctx)
		}
	}
}
