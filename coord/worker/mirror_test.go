package worker_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/artifact"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
)

// latePeers have one artifact, from the third time on that they are asked.
type latePeers struct{ asked atomic.Int32 }

func (p *latePeers) FetchArtifact(_ context.Context, _ artifact.Digest, into *artifact.Store) error {
	if p.asked.Add(1) < 3 {
		return errors.New("not there")
	}
	_, _, err := into.Put(strings.NewReader("code"), artifact.MaxUpload)
	return err
}

// A node gets the code of a worker that it neither loaded nor runs, though nothing
// changes after the first tries have failed; then it asks no more. It runs in a bubble.
func TestMirror(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		store, err := artifact.Open(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		peers := &latePeers{}
		m := &worker.Mirror{State: w.join("a", w.script(nil)("a")), Store: store, Peers: peers}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { m.Run(ctx) })
		defer running.Wait()
		defer stop()

		time.Sleep(time.Minute)
		id, d := "w"+strings.Repeat("a", 26), artifact.Digest(sha256.Sum256([]byte("code")))
		w.do(&fsm.CreateWorker{WorkerId: id, Name: "x", Runtime: "exec", Source: artifact.Scheme + d.String()})
		w.do(&fsm.FinishLoad{WorkerId: id, Attempt: 1, Ok: true, Sha256: d.String()})
		time.Sleep(5 * time.Minute)
		if asked := peers.asked.Load(); !store.Has(d) || asked != 3 {
			t.Errorf("in the store: %v, after %d tries; want true, after 3", store.Has(d), asked)
		}
	})
}
