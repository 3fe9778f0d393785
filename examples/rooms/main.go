// Command rooms is a chat server in which every replica accepts requests for every room:
//
//	curl -d text=hello 127.0.0.1:8080/room/go
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"log"
	"net/http"
	"os"
	"sync"

	"github.com/miwnode/miwnode"
)

func main() {
	addr := cmp.Or(os.Getenv("ADDR"), "127.0.0.1:8080")
	app, err := miwnode.New(func(c *miwnode.Config) { c.Node.ServiceURL = "http://" + addr }, miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{Addr: addr, Handler: declare(app)}
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()
	app.Main() // the server keeps forwarding requests while the shards move away
	if err := server.Shutdown(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func declare(app *miwnode.App) http.Handler {
	rooms := app.Group("rooms", miwnode.Shards(64), func(ctx context.Context, _ string, l *miwnode.Lease) error {
		return miwnode.Serve(ctx, l, newShard())
	})
	mux := http.NewServeMux()
	mux.Handle("/room/{id}", app.Route(func(r *http.Request) string { return rooms.KeyFor(r.PathValue("id")) }))
	return mux
}

// newShard keeps its rooms in memory, so their messages are lost whenever the shard moves, also
// in a deploy. To keep them, load them from a database here.
func newShard() http.Handler {
	var mu sync.Mutex
	messages := map[string][]string{}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		room, text := r.PathValue("id"), r.PostFormValue("text")
		mu.Lock()
		if text != "" {
			messages[room] = append(messages[room], text)
		}
		history := messages[room]
		mu.Unlock()
		_ = json.NewEncoder(w).Encode(history) // fails only if the client has gone
	})
}
