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

// The tests in this file run in a bubble, so time.Sleep advances a fake clock.

// latePeers serves one artifact, starting with the third request.
type latePeers struct{ asked atomic.Int32 }

func (p *latePeers) FetchArtifact(_ context.Context, _ artifact.Digest, into *artifact.Store) error {
	if p.asked.Add(1) < 3 {
		return errors.New("not there")
	}
	_, _, err := into.Put(strings.NewReader("code"), artifact.MaxUpload)
	return err
}

// A node fetches the code of a worker that it neither loaded nor runs. It retries without any
// further state change, stops once it has the code, and does not request code that no node is
// expected to have.
func TestMirror(t *testing.T) {
	id, d := "w"+strings.Repeat("a", 26), artifact.Digest(sha256.Sum256([]byte("code")))
	upload, url := artifact.Scheme+d.String(), "https://example.com/x"
	for _, tc := range []struct {
		name, source, sha256 string
		outcome              *fsm.FinishLoad
		asked                int32
	}{
		{"Loaded", url, d.String(), &fsm.FinishLoad{WorkerId: id, Attempt: 1, Ok: true, Sha256: d.String()}, 3},
		{"LoadingUpload", upload, "", nil, 3},
		{"LoadingPath", "/x", d.String(), nil, 3},
		{"LoadingURL", url, d.String(), nil, 0},
		{"LoadFailed", upload, "", &fsm.FinishLoad{WorkerId: id, Attempt: 1, ErrorType: worker.TypeSourceNotFound, Message: "nowhere"}, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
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

				time.Sleep(time.Second / 2) // after the first scan, so what follows is seen as one change
				w.do(&fsm.CreateWorker{WorkerId: id, Name: "x", Runtime: "exec", Source: tc.source, Sha256: tc.sha256})
				if tc.outcome != nil {
					w.do(tc.outcome)
				}
				time.Sleep(5 * time.Minute)
				if asked := peers.asked.Load(); store.Has(d) != (tc.asked > 0) || asked != tc.asked {
					t.Errorf("in the store: %v, after %d tries; want %v, after %d", store.Has(d), asked, tc.asked > 0, tc.asked)
				}
			})
		})
	}
}
