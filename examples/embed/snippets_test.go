package main

import (
	"context"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// The functions in this file hold the snippets of README.md and docs/. They are
// compiled but not run, and TestDocs_GoSnippetsAreCompiled compares the pages
// with them.
var _ = []any{readme, production, serveAPI, acquire, group}

func readme(ctx context.Context, secret *transport.Secret, sendMail func(context.Context, uint64) error) error {
	guard.Main() // must be the first call in main

	n, err := node.New(node.Config{ // the same on every replica
		DataDir: "data", Bind: ":7400", Join: []string{"app.internal"},
		BootstrapExpect: 3, Secret: secret,
	})
	if err != nil {
		return err
	}
	mailer := coord.NewRunner(n, "mailer", func(ctx context.Context, l *coord.Lease) error {
		return sendMail(ctx, l.Token()) // ctx ends before another replica can get the lease
	})
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return n.Run(ctx) })
	g.Go(func() error { return mailer.Run(ctx) })
	return g.Wait()
}

func production() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	secret, err := transport.LoadSecret("/etc/miwnode/secret")
	if err != nil {
		return err
	}
	n, err := node.New(node.Config{
		DataDir: "/data/node", Bind: ":7400", Join: []string{"app-headless"},
		BootstrapExpect: 3, Secret: secret,
		Ephemeral: true, // only if the data directory is discarded with the replica
	})
	if err != nil {
		return err
	}
	health, err := api.NewHealthServer(n, ":7481")
	if err != nil {
		return err
	}

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return n.Run(ctx) })
	g.Go(func() error { return health.Run(ctx) })
	return g.Wait()
}

func serveAPI(n *node.Node, mux *http.ServeMux) error {
	token, err := api.ReadToken("api.token")
	if err != nil {
		return err
	}
	mux.Handle("/miw/", http.StripPrefix("/miw", api.Handler(n, api.WithToken(token))))
	return nil
}

func acquire(ctx context.Context, n *node.Node, migrate func(context.Context, uint64) error) error {
	lease, err := coord.Acquire(ctx, n, "migration") // waits until the key is free
	if err != nil {
		return err
	}
	defer lease.Release(ctx)
	return migrate(lease.Context(), lease.Token())
}

func group(ctx context.Context, n *node.Node, consume func(context.Context, string, *coord.Lease) error) error {
	shards, err := coord.NewCoordinator(n, coord.Group{
		Name:      "shards",
		Workloads: []coord.Workload{{Key: "a"}, {Key: "b"}, {Key: "c", Weight: 2}},
		Rebalance: coord.RebalanceGraceful,
	}, func(ctx context.Context, w coord.Workload, l *coord.Lease) error {
		log.Printf("running shard %s", w.Key)
		return consume(ctx, w.Key, l)
	})
	if err != nil {
		return err
	}
	return shards.Run(ctx)
}
