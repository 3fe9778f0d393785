package worker_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// Node 0 runs no workers, and reads the output of one that moves from node 1 to node 2.
func TestLogs_AcrossNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
		c.WaitReady()
		c.WaitVoters(3)
		serve := func(i int, f func(context.Context, worker.Run) error) (stop func()) {
			cat, err := worker.NewCatalog(c.Node(i), func(cfg *worker.Config) {
				cfg.Runtimes = []worker.Runtime{worker.Funcs(map[string]func(context.Context, worker.Run) error{"f": f})}
			})
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			var done sync.WaitGroup
			done.Go(func() { _ = cat.Run(ctx) })
			return func() { cancel(); done.Wait() }
		}
		client := worker.NewClient(struct{ *node.Node }{c.Node(0)})
		w, err := client.Create(t.Context(), worker.Spec{Name: "w", Runtime: worker.RuntimeFunc, Source: "f", Restart: worker.RestartNever, Start: true})
		if err != nil {
			t.Fatal(err)
		}
		names := strings.NewReplacer(c.Node(1).ID(), "one", c.Node(2).ID(), "two")
		begins := func(limit int, want string) {
			t.Helper()
			logs, err := client.Logs(t.Context(), w.ID, limit)
			got := strings.Join(logs.Missing, "\n")
			for _, l := range logs.Lines {
				got += fmt.Sprintf("|%s %s %s", l.NodeID, l.Stream, l.Text)
			}
			if got = names.Replace(got); err != nil || !strings.HasPrefix(got+"$", want) {
				t.Fatalf("got %q, %v; want the prefix %q", got, err, want)
			}
		}
		begins(0, "$")

		started := make(chan struct{})
		stop := serve(1, func(_ context.Context, r worker.Run) error {
			r.Log.Info("hello")
			close(started)
			<-r.Draining()
			fmt.Fprintln(worker.NewOutput(r.Log, "stdout"), "bye")
			return nil
		})
		<-started
		stop()
		time.Sleep(time.Second)
		begins(2, "|one stdout bye|one run ended after 0s: stopped$")

		defer serve(2, func(context.Context, worker.Run) error { panic("boom") })()
		c.Until(time.Minute, "the worker fails", func() bool { w, _ := client.Get(w.ID); return w.State == fsm.WorkerFailed })
		const panicked = "|two log ERROR run panicked panic=boom stack="
		begins(0, "|one log INFO hello|one stdout bye|one run ended after 0s: stopped"+panicked)

		c.Node(1).ServeOutput(func([]byte) ([]byte, error) { return nil, fsm.ErrOverloaded })
		begins(0, "node one did not return the worker's output: overloaded"+panicked)
		c.Isolate(1)
		begins(0, "node one did not respond in time")
		time.Sleep(30 * time.Second)
		begins(0, "node one is down or has left")
		c.Rejoin(1)
		former := fsm.Identity{NodeID: c.Node(1).ID(), InstanceID: c.Node(1).InstanceID()}
		c.Restart(1)
		c.WaitReady()
		time.Sleep(5 * time.Second)
		begins(0, "node one has restarted")
		if _, err := c.Node(0).ReadOutput(t.Context(), former, nil); !errors.Is(err, fsm.ErrNotFound) {
			t.Errorf("query for a former instance: %v", err)
		}

		if _, err := client.Logs(t.Context(), "none", 0); !errors.Is(err, fsm.ErrNotFound) {
			t.Errorf("unknown worker: %v", err)
		}
		if _, err := client.Logs(t.Context(), w.ID, -1); !errors.Is(err, fsm.ErrInvalidArgument) {
			t.Errorf("negative limit: %v", err)
		}
	})
}

func TestLogs_ShowTheEndOfEachRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1})
		c.WaitReady()
		f := func(_ context.Context, r worker.Run) error {
			r.Log.Info("working")
			if time.Sleep(time.Second); r.Number == 1 {
				return errors.Join(errors.New("no database"), errors.New("no cache"))
			}
			return nil
		}
		cat, err := worker.NewCatalog(c.Node(0), func(cfg *worker.Config) {
			cfg.Runtimes = []worker.Runtime{worker.Funcs(map[string]func(context.Context, worker.Run) error{"f": f})}
		})
		wantErr(t, err, nil)
		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		running.Go(func() { _ = cat.Run(ctx) })
		w, err := cat.Create(ctx, worker.Spec{Name: "w", Runtime: worker.RuntimeFunc, Source: "f", Start: true})
		wantErr(t, err, nil)
		time.Sleep(10 * time.Second)
		logs, err := cat.Logs(ctx, w.ID, 0)
		wantErr(t, err, nil)
		var got string
		for _, l := range logs.Lines {
			got += l.Stream + " " + l.Text + "|"
		}
		equal(t, got, "log INFO working|run ended after 1s: failed: no database|run no cache|log INFO working|run ended after 1s: done|", "output")
	})
}
