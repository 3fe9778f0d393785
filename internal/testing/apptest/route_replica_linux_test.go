// This file holds the program that the replicas of the routing process tests run.

package apptest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// monotonic reads a clock that all processes share.
func monotonic() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts) // the clock always exists
	return time.Duration(ts.Nano())
}

// fleetRecord is a line in the file of a replica.
type fleetRecord struct {
	Event   string // "start" or "end" of a handler, "item" or "checkpoint"
	Key     string
	Token   uint64
	ID      int           // of the request or the item
	Arrived time.Duration // when the request reached the replica, before Route checked the lease
	At      time.Duration
	replica *fleetReplica
}

// fleetStatus is what a ready replica knows about its cluster.
type fleetStatus struct {
	Leader string
	Voters []string
	Owners map[string]string // node IDs by key
}

// TestFleetReplica is a process of the TestProcess_Route tests.
func TestFleetReplica(t *testing.T) {
	path := os.Getenv("FLEET_RECORDS")
	if path == "" {
		t.Skip("started by the TestProcess_Route tests")
	}
	check := func(err error) {
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); check(errors.New("the test has ended")) }()
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	check(err)
	record := func(event string, l *miwnode.Lease, id int, arrived time.Duration) {
		check(json.NewEncoder(file).Encode(fleetRecord{Event: event, Key: l.Key(), Token: l.Token(), ID: id, Arrived: arrived, At: monotonic()}))
	}
	app, err := miwnode.New(miwnode.FromEnv())
	check(err)

	// By default a process exits as it resumes from a long pause, before its handlers could show a fault.
	survive := func(c *miwnode.GroupConfig) {
		if os.Getenv("MIW_EPHEMERAL") != "true" {
			c.Stuck.WhenLost = coord.PolicyReport
		}
	}
	app.Group("outbox", miwnode.Shards(fleetShards), func(ctx context.Context, _ string, l *miwnode.Lease) error {
		saved, err := l.LastCheckpoint(ctx)
		if err != nil {
			return err
		}
		item, err := strconv.Atoi(cmp.Or(string(saved), "0"))
		check(err)
		for ; !syncutil.IsClosed(l.Draining()); item++ {
			record("item", l, item, 0)
			_ = syncutil.Sleep(ctx, 100*time.Millisecond) // Checkpoint reports the end of ctx
			if err := l.Checkpoint(ctx, []byte(strconv.Itoa(item+1))); err != nil {
				return err
			}
			record("checkpoint", l, item, 0)
		}
		return nil
	}, survive)

	type arrivedKey struct{}
	rooms := app.Group("rooms", miwnode.Shards(fleetShards), func(ctx context.Context, _ string, l *miwnode.Lease) error {
		return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			id, err := strconv.Atoi(r.URL.Query().Get("id"))
			check(err)
			arrived := r.Context().Value(arrivedKey{}).(time.Duration)
			record("start", l, id, arrived)
			defer record("end", l, id, arrived)
			serveFleetRequest(w, r, id)
		}))
	}, survive)
	route := rooms.ByHash().Route(func(r *http.Request) string { return r.PathValue("room") })
	mux := http.NewServeMux()
	mux.HandleFunc("/room/{room}", func(w http.ResponseWriter, r *http.Request) {
		route.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), arrivedKey{}, monotonic())))
	})
	mux.HandleFunc("/status", func(w http.ResponseWriter, r *http.Request) {
		if app.Node().ReadyErr() != nil {
			return
		}
		s := fleetStatus{Leader: app.Node().Status().LeaderID, Owners: map[string]string{}}
		for _, m := range app.Node().Members() {
			if m.Voter {
				s.Voters = append(s.Voters, m.NodeID)
			}
		}
		for _, shard := range miwnode.Shards(fleetShards) {
			for _, key := range []string{"rooms/" + shard, "outbox/" + shard} {
				owner, _ := app.Owner(r.Context(), key) // the test asks again
				s.Owners[key] = owner.NodeID
			}
		}
		_ = json.NewEncoder(w).Encode(s)
	})

	server := &http.Server{Addr: strings.TrimPrefix(os.Getenv("MIW_SERVICE_URL"), "http://"), Handler: mux}
	go func() {
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			check(err)
		}
	}()
	app.Main()
	check(server.Shutdown(context.Background()))
}

// serveFleetRequest responds with one line that has the request's ID, or with a stream of them.
func serveFleetRequest(w http.ResponseWriter, r *http.Request, id int) {
	ctx, control := r.Context(), http.NewResponseController(w)
	switch {
	case r.Header.Get("Upgrade") != "":
		if conn, rw, err := control.Hijack(); err == nil {
			defer conn.Close()
			_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
			_, _ = io.Copy(conn, rw.Reader) // until Serve closes the connection
		}
	case r.Header.Get("Accept") == "text/event-stream":
		w.Header().Set("Content-Type", "text/event-stream")
		for ok := true; ok; ok = control.Flush() == nil && syncutil.Sleep(ctx, 50*time.Millisecond) == nil {
			fmt.Fprintf(w, "data: %d\n\n", id)
		}
	default:
		body, err := io.ReadAll(r.Body)
		if err != nil || syncutil.Sleep(ctx, rand.N(30*time.Millisecond)) != nil {
			http.Error(w, "interrupted", http.StatusInternalServerError)
		} else if r.Method == http.MethodPost {
			_, _ = w.Write(body)
		} else {
			fmt.Fprintf(w, "data: %d\n", id)
		}
	}
}
