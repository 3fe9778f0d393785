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

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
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

// listedPeers serves the code in has, and counts the requests.
type listedPeers struct {
	has   []string
	asked atomic.Int32
}

func (p *listedPeers) FetchArtifact(_ context.Context, d artifact.Digest, into *artifact.Store) error {
	p.asked.Add(1)
	for _, code := range p.has {
		if sha256.Sum256([]byte(code)) == d {
			_, _, err := into.Put(strings.NewReader(code), artifact.MaxUpload)
			return err
		}
	}
	return artifact.ErrNotFound
}

// A new node also fetches the previous code that loaded. If that is lost, it asks only once.
func TestMirror_PreviousCode(t *testing.T) {
	for _, has := range [][]string{{"current", "previous"}, {"current"}} {
		bubble(t, func(t *testing.T, w *world) {
			id := "w" + strings.Repeat("a", 26)
			w.do(&fsm.CreateWorker{WorkerId: id, Name: "x", Runtime: "exec", Source: "/x"})
			for _, code := range []string{"oldest", "previous", "invalid", "current", "current"} {
				d := artifact.Digest(sha256.Sum256([]byte(code))).String()
				if code != "oldest" {
					w.do(&fsm.ReloadWorker{WorkerId: id, Source: "/x", Sha256: d})
				}
				if attempt := w.worker(id).Attempt; code == "invalid" {
					w.do(&fsm.FinishLoad{WorkerId: id, Attempt: attempt, ErrorType: worker.TypeNotExecutable})
				} else {
					w.do(&fsm.FinishLoad{WorkerId: id, Attempt: attempt, Ok: true, Sha256: d, Size: int64(len(code))})
				}
			}
			store, err := artifact.Open(t.TempDir())
			wantErr(t, err, nil)
			peers := &listedPeers{has: has}
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			time.AfterFunc(time.Minute, func() { w.do(&fsm.StartWorker{WorkerId: id}) })
			(&worker.Mirror{State: w.Join("a"), Store: store, Peers: peers}).Run(ctx)
			equal(t, peers.asked.Load(), 2, "requests")
			for _, code := range has {
				equal(t, store.Has(sha256.Sum256([]byte(code))), true, code)
			}
		})
	}
}
