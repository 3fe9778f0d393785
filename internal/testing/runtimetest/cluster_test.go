//go:build linux

package runtimetest_test

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/coord/worker/execrt"
	"github.com/miwnode/miwnode/coord/worker/wasmrt"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/testing/leakcheck"
	"github.com/miwnode/miwnode/internal/testing/runtimetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// The test binary also serves as the guard of each node.
func TestMain(m *testing.M) {
	guard.Main()
	testenv.Setup()
	leakcheck.Main(m)
}

// member is a node that runs workers.
type member struct {
	*node.Node
	*worker.Catalog
	store *artifact.Store
}

// cluster starts three nodes on loopback that can run workers.
func cluster(t *testing.T, log *slog.Logger) (members []*member) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var nodes, catalogs sync.WaitGroup
	working, done := context.WithCancel(ctx)
	dir := t.TempDir() // before Cleanup, so that it is removed after the nodes have stopped
	t.Cleanup(func() {
		done()
		catalogs.Wait()
		cancel()
		nodes.Wait()
	})
	var join []string
	for i := range 3 {
		n, err := node.New(node.Config{
			DataDir: filepath.Join(dir, strconv.Itoa(i)), ID: "n" + strconv.Itoa(i), Bind: "127.0.0.1:0", Join: join,
			Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
		})
		if err != nil {
			t.Fatal(err)
		}
		nodes.Go(func() { _ = n.Run(ctx) })
		if _, err := n.Session(t.Context()); err != nil {
			t.Fatal(err)
		}
		join = append(join, n.Addr())
		m := &member{Node: n}
		if m.store, err = artifact.Open(filepath.Join(n.DataDir(), "artifacts")); err != nil {
			t.Fatal(err)
		}
		n.ServeArtifacts(m.store)
		commands, err := execrt.New(execrt.Config{Spawner: n, Dir: filepath.Join(n.DataDir(), "run")})
		if err != nil {
			t.Fatal(err)
		}
		modules, err := wasmrt.New(wasmrt.Config{})
		if err != nil {
			t.Fatal(err)
		}
		m.Catalog, err = worker.NewCatalog(n, func(c *worker.Config) {
			c.Runtimes = []worker.Runtime{commands, modules}
			c.Artifacts = &worker.ArtifactFetcher{Store: m.store, Peers: n}
			c.Logger = log
		})
		if err != nil {
			t.Fatal(err)
		}
		catalogs.Go(func() {
			_ = m.Catalog.Run(working)
			_ = modules.Close()
		})
		members = append(members, m)
	}
	return members
}

// owner returns the member that currently holds the worker.
func owner(t *testing.T, members []*member, id string) *member {
	t.Helper()
	if err := members[0].Barrier(t.Context()); err != nil {
		t.Fatal(err)
	}
	w, err := members[0].Get(id)
	if err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(members, func(m *member) bool { return m.InstanceID() == w.InstanceID })
	if i < 0 {
		t.Fatalf("no member holds worker %s", id)
	}
	return members[i]
}

// After a drain, a command and a module given to one node run on another, which must fetch
// their code. Neither ever runs on two nodes at once.
func TestCluster(t *testing.T) {
	log := runtimetest.NewLog(t)
	members := cluster(t, asynclog.Wrap(slog.New(slog.NewJSONHandler(log, nil)))) // one queue keeps the order across nodes
	// One worker at a time, because a drain moves everything on the node.
	for name, source := range map[string]string{"shell": "ticker.sh", "module": "ticker.wasm"} {
		runtime := worker.RuntimeExec
		if filepath.Ext(source) == ".wasm" {
			runtime = worker.RuntimeWasm
		}
		w, err := members[0].Create(t.Context(), worker.Spec{
			Name: name, Runtime: runtime, Source: filepath.Join("../../../examples/worker", source), Start: true,
		})
		if err != nil {
			t.Fatal(err)
		}
		id := w.ID
		log.Await(name, "tick 1")
		first := owner(t, members, id)
		if err := first.Barrier(t.Context()); err != nil {
			t.Fatal(err)
		}
		if w, err = first.Get(id); err != nil {
			t.Fatal(err)
		}
		r, err := first.Submit(t.Context(), &fsm.MarkInstance{InstanceId: first.InstanceID(), Mark: fsm.MarkDrain, Reason: "test", By: "test"})
		if err == nil {
			err = fsm.ResultErr(r)
		}
		if err != nil {
			t.Fatal(err)
		}
		log.AwaitCount(name, "tick 1", 2)
		second := owner(t, members, id)
		if second == first {
			t.Errorf("%s is on the drained node", name)
		}
		if digest, err := artifact.ParseDigest(w.Current.SHA256); err != nil || !second.store.Has(digest) {
			t.Errorf("%s: the code %q is not with its new owner (%v)", name, w.Current.SHA256, err)
		}
		ended := map[string]string{"shell": "finishing", "module": "module is done"}[name]
		began := map[string]string{"shell": "began under token ", "module": "module began under token "}[name]
		var order []string
		for _, line := range log.Stream(name, "stdout") {
			if line == ended || strings.HasPrefix(line, began) {
				order = append(order, strings.TrimRight(line, "0123456789"))
			}
		}
		if want := []string{began, ended, began}; !slices.Equal(order, want) {
			t.Errorf("%s: %q, want %q", name, order, want)
		}
		if _, err := first.Submit(t.Context(), &fsm.MarkInstance{InstanceId: first.InstanceID(), Mark: fsm.MarkUndrain, By: "test"}); err != nil {
			t.Fatal(err)
		}
	}
}

// A command and a module report progress for 1.5 s, and then hang.
func TestCluster_Stalls(t *testing.T) {
	testenv.SkipSlow(t)
	sized := func(s string) string { return string(rune(len(s))) + s }
	module := "\x00asm\x01\x00\x00\x00" +
		"\x01" + sized("\x02\x60\x00\x00\x60\x01\x7f\x01\x7f") + // types
		"\x02" + sized("\x02\x07miwnode\x09heartbeat\x00\x00\x07miwnode\x04wait\x00\x01") + // imports
		"\x03\x02\x01\x00\x05\x03\x01\x00\x01" + // a function and a memory
		"\x07" + sized("\x02\x06memory\x02\x00\x06_start\x00\x02") + // exports
		"\x0a" + sized("\x01"+sized("\x00"+strings.Repeat("\x41\x96\x01\x10\x01\x1a\x10\x00", 10)+ // wait(150); heartbeat()
		"\x03\x40\x0c\x00\x0b\x0b")) // an endless loop
	script := "#!/bin/sh\ntrap '' TERM\nfor i in $(seq 10); do sleep 0.15; touch \"$MIW_HEARTBEAT_FILE\"; done\nsleep 600\n"
	m := cluster(t, nil)[0]
	wake, stop := m.Watch(fsm.WorkersTopic)
	defer stop()
	var ids []string
	for runtime, code := range map[string]string{worker.RuntimeExec: script, worker.RuntimeWasm: module} {
		w, err := m.Create(t.Context(), worker.Spec{
			Name: runtime, Runtime: runtime, Source: runtimetest.Code(t, []byte(code)).Path(),
			Start: true, Restart: worker.RestartNever, StallTimeout: time.Second,
		})
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, w.ID)
	}
	for _, id := range ids {
		w, _ := m.View().Worker(id)
		for ; w.Error == nil; w, _ = m.View().Worker(id) {
			select {
			case <-wake:
			case <-time.After(time.Minute):
				t.Fatalf("%s has not failed", w.Name)
			}
		}
		want := fsm.WorkerError{Type: "stalled", Message: "stalled: no heartbeat for 1s"}
		if took := time.Duration(w.ChangedAt - w.CreatedAt); *w.Error != want || took < 2400*time.Millisecond {
			t.Errorf("%s failed with %+v after %v, want %+v after the last heartbeat", w.Name, w.Error, took, want)
		}
	}
}
