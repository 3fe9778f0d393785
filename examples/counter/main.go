package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"
	"sync"

	"github.com/miwnode/miwnode"
)

func main() {
	addr := cmp.Or(os.Getenv("ADDR"), ":8080")
	app, err := miwnode.New(func(c *miwnode.Config) {
		c.Node.ServiceURL = "http://" + addr // where other replicas forward requests
	}, miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{Addr: addr, Handler: declare(app)}
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()
	app.Main() // returns after SIGTERM, once the work has moved
	if err := server.Shutdown(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func declare(app *miwnode.App) http.Handler {
	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		app.Logger().Info("sending mail", "token", l.Token())
		return nil // runs again in 2s
	})
	app.Schedule("report", "* * * * *", func(ctx context.Context, r miwnode.ScheduleRun) error {
		app.Logger().Info("writing the report", "due", r.Due)
		return nil
	})
	shards := app.Group("counts", miwnode.Shards(8), serveShard)
	mux := http.NewServeMux()
	mux.Handle("POST /count/{name}", shards.ByHash().Route(func(r *http.Request) string {
		return r.PathValue("name")
	}))
	return mux
}

// serveShard runs on the replica that owns the shard.
func serveShard(ctx context.Context, _ string, l *miwnode.Lease) error {
	saved, err := l.LastCheckpoint(ctx)
	if err != nil {
		return err
	}
	counts := map[string]int{}
	if saved != nil {
		if err := json.Unmarshal(saved, &counts); err != nil {
			return err
		}
	}
	var mu sync.Mutex
	return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		name := r.PathValue("name")
		counts[name]++
		state, _ := json.Marshal(counts)
		if err := l.Checkpoint(r.Context(), state); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError) // it may still count
			return
		}
		fmt.Fprintln(w, counts[name])
	}))
}
