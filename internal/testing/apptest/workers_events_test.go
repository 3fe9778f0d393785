package apptest

// These tests run in a bubble.

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// lastError returns the error that ends the events, and checks that nothing follows it.
func lastError(t *testing.T, events iter.Seq2[miwnode.WorkerEvent, error]) (last error) {
	for event, err := range events {
		if last != nil {
			t.Errorf("%+v, %v follows the error %v", event, err, last)
		}
		last = err
	}
	return last
}

func TestEvents_ReportChangesFromTheCallOn(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps, expectRun := echoApps(t, c)
		ctx, ws := timeLimit(t, time.Hour), apps[1].Workers()
		c.Isolate(0) // its replica is behind at the call
		_, err := ws.Create(ctx, miwnode.WorkerSpec{Name: "earlier", Code: []byte("one")})
		expectErr(t, err, nil)
		_, err = ws.WaitLoaded(ctx, "earlier")
		expectErr(t, err, nil)
		c.Rejoin(0)
		events, began := apps[0].Workers().Events(ctx), time.Now()

		w, err := ws.Create(ctx, miwnode.WorkerSpec{Name: "import", Code: []byte("two"), Start: true})
		expectErr(t, err, nil)
		expectRun("two")
		expectErr(t, ws.Reload(ctx, w.ID, miwnode.WorkerChange{Code: []byte("bad")}), nil)
		_, err = ws.WaitLoaded(ctx, w.ID)
		expectErr(t, err, miwnode.ErrLoadFailed)
		expectErr(t, ws.Stop(ctx, w.ID), nil)
		expectErr(t, ws.Delete(ctx, w.ID), nil)

		var got []string
		for e, err := range events {
			if expectErr(t, err, nil); e.Name != "import" || e.WorkerID != w.ID || e.At.Before(began) || e.At.After(time.Now()) {
				t.Errorf("got %+v", e)
			}
			if got = append(got, strings.TrimSpace(fmt.Sprintln(e.Type, e.State, e.Error))); e.Type == "worker.deleted" {
				break
			}
		}
		if want := []string{
			"worker.created loading", "worker.loaded running", "worker.started running", "worker.reloading loading",
			"worker.load_failed running bad code", "worker.stopped stopped", "worker.deleted stopped",
		}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestEvents_EndWithTheContextOrRun(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps, expectRun := echoApps(t, c)
		ws, enough := apps[0].Workers(), errors.New("enough")
		expectErr(t, lastError(t, ws.Events(timeLimit(t, time.Minute))), context.DeadlineExceeded)

		ctx, cancel := context.WithCancelCause(t.Context())
		defer cancel(nil)
		events := ws.Events(ctx)
		_, err := ws.Create(ctx, miwnode.WorkerSpec{Name: "import", Code: []byte("one"), Start: true})
		expectErr(t, err, nil)
		expectRun("one")
		var errs []error
		for _, err := range events {
			errs = append(errs, err)
			cancel(enough)
		}
		if len(errs) != 2 || errs[0] != nil || !errors.Is(errs[1], enough) {
			t.Errorf("got %v, want one event and the cause", errs)
		}

		events, ended := ws.Events(t.Context()), make(chan error)
		go func() { ended <- lastError(t, events) }()
		c.Stop(0)
		expectErr(t, <-ended, miwnode.ErrClosing)
	})
}

func TestEvents_OnlyASlowReaderHasAGap(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, l := acquireOnNewApp(t, c)
		defer l.Release(t.Context())
		ws, ctx := app.Workers(), timeLimit(t, time.Hour)
		create := func(name string) {
			_, err := ws.Create(ctx, miwnode.WorkerSpec{Name: name, Code: []byte("one")})
			expectErr(t, err, nil)
		}
		read := func(seen chan<- string, events iter.Seq2[miwnode.WorkerEvent, error], pause <-chan struct{}) {
			for e, err := range events {
				seen <- fmt.Sprint(e.Name, " ", errors.Is(err, miwnode.ErrWrongState))
				<-pause
			}
			close(seen)
		}
		fast, slow, never, flooded := make(chan string, 9), make(chan string, 9), make(chan struct{}), make(chan struct{})
		close(never)
		go read(fast, ws.Events(ctx), never)
		go read(slow, ws.Events(ctx), flooded)
		create("first")
		var ticks sync.WaitGroup
		for range 256 {
			ticks.Go(func() {
				for range fsm.EventRingSize/256 + 1 {
					if err := l.Record(ctx, "sent"); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		ticks.Wait()
		create("second")
		close(flooded)
		if got, want := []string{<-fast, <-fast}, []string{"first false", "second false"}; !slices.Equal(got, want) {
			t.Errorf("the fast reader got %q, want %q", got, want)
		}
		if got, want := []string{<-slow, <-slow, <-slow}, []string{"first false", " true", ""}; !slices.Equal(got, want) {
			t.Errorf("the slow reader got %q, want %q", got, want)
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}
