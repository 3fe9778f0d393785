// Command rooms is a chat service with its own HTTP server and signal handling. Every replica
// accepts every request:
//
//	curl 127.0.0.1:8080/                       # needs no lease
//	curl -X POST 127.0.0.1:8080/guests         # takes a lock
//	curl -d text=hello 127.0.0.1:8080/room/go  # goes to the owner of the room
//
// Point the load balancer's health check at /servingz, and set -shutdown-delay to the time that it
// needs to take a replica out.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode"
)

func main() {
	delay := flag.Duration("shutdown-delay", 0, "how long to keep serving after SIGTERM, with a failing health check")
	flag.Parse()
	if err := run(cmp.Or(os.Getenv("ADDR"), "127.0.0.1:8080"), *delay); err != nil {
		log.Fatal(err)
	}
}

func run(addr string, shutdownDelay time.Duration) error {
	signaled, stopSignals := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stopSignals()
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	defer listener.Close()
	app, err := miwnode.New(func(c *miwnode.Config) { c.Node.ServiceURL = "http://" + listener.Addr().String() }, miwnode.FromEnv())
	if err != nil {
		return err
	}
	mux := declare(app)
	mux.HandleFunc("GET /servingz", func(w http.ResponseWriter, _ *http.Request) {
		if err := cmp.Or(context.Cause(signaled), app.ServingErr()); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go func() {
		if err := server.Serve(listener); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()

	running, stopApp := context.WithCancel(context.Background())
	context.AfterFunc(signaled, func() {
		stopSignals()                          // a second signal ends the process
		time.AfterFunc(shutdownDelay, stopApp) // the load balancer stops sending requests
	})
	err = app.Run(running) // the server keeps serving locks and forwarding while the shards move away
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	return errors.Join(err, server.Shutdown(ctx))
}

func declare(app *miwnode.App) *http.ServeMux {
	rooms := app.Group("rooms", miwnode.Shards(64), func(ctx context.Context, _ string, l *miwnode.Lease) error {
		return miwnode.Serve(ctx, l, newShard())
	})
	mux := http.NewServeMux()
	mux.Handle("/room/{id}", rooms.ByHash().Route(func(r *http.Request) string { return r.PathValue("id") }))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "welcome") })
	mux.HandleFunc("POST /guests", func(w http.ResponseWriter, r *http.Request) {
		n, err := nextGuest(r.Context(), app)
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintf(w, "guest-%d\n", n)
	})
	return mux
}

// nextGuest increments a counter that all replicas share. The lock's checkpoint stores it.
func nextGuest(ctx context.Context, app *miwnode.App) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // without a quorum, Acquire waits
	defer cancel()
	lock, err := app.Acquire(ctx, "guests")
	if err != nil {
		return 0, err
	}
	defer lock.Release(ctx)
	last, err := lock.LastCheckpoint(ctx)
	if err != nil {
		return 0, err
	}
	n, err := strconv.Atoi(cmp.Or(string(last), "0"))
	if err != nil {
		return 0, err
	}
	return n + 1, lock.Checkpoint(ctx, []byte(strconv.Itoa(n+1)))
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
