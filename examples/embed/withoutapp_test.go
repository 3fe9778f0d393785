package main

import (
	"net/http"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/node"
)

// The functions in this file hold the snippets of docs/ for programs that run a node without
// an App.
var _ = []any{serveAPI}

func serveAPI(n *node.Node, mux *http.ServeMux) error {
	token, err := api.ReadToken("api.token")
	if err != nil {
		return err
	}
	mux.Handle("/miw/", http.StripPrefix("/miw", api.Handler(n, api.WithToken(token))))
	return nil
}
