package main

import (
	"context"
	"log"
	"net/http"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/node"
)

// The functions in this file hold the snippets of docs/ for programs that run a node without
// an App.
var _ = []any{serveAPI, group}

func serveAPI(n *node.Node, mux *http.ServeMux) error {
	token, err := api.ReadToken("api.token")
	if err != nil {
		return err
	}
	mux.Handle("/miw/", http.StripPrefix("/miw", api.Handler(n, api.WithToken(token))))
	return nil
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
