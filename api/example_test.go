package api_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/node"
)

// A service that embeds a node can serve the API next to its own routes.
func ExampleHandler() {
	dir, err := os.MkdirTemp("", "miw")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	n, err := node.New(node.Config{DataDir: dir, Bind: "127.0.0.1:0"})
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	<-n.Ready()

	token := rand.Text() // or api.ReadToken(path)
	mux := http.NewServeMux()
	mux.Handle("/miw/", http.StripPrefix("/miw", api.Handler(n, api.WithToken(token))))
	service := httptest.NewServer(mux)
	defer service.Close()

	req, _ := http.NewRequestWithContext(ctx, "GET", service.URL+"/miw/v1/status", nil)
	req.Header.Set("Authorization", "Bearer "+token)
	resp, err := service.Client().Do(req)
	if err != nil {
		fmt.Println(err)
		return
	}
	resp.Body.Close()
	fmt.Println(resp.Status)
	cancel()
	fmt.Println(<-ended)
	// Output:
	// 200 OK
	// <nil>
}
