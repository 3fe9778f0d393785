package api_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/artifact"
)

// storeSparse puts count files of a size into the artifact directory, as earlier uploads would.
func (f *workerFixture) storeSparse(count int, size int64) {
	f.t.Helper()
	for i := range count {
		path := filepath.Join(f.dir, digestOf(fmt.Sprint("earlier ", i)))
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			f.t.Fatal(err)
		}
		if err := os.Truncate(path, size); err != nil {
			f.t.Fatal(err)
		}
	}
}

// Concurrent uploads fill the store exactly to its limit. Code that a worker refers to does
// not count.
func TestArtifacts_StoredLimit(t *testing.T) {
	for name, c := range map[string]struct {
		count int
		size  int64
	}{"count": {4096 - 3, 1}, "bytes": {1, 1<<30 - 3*7}} { // room for three uploads of 7 bytes
		t.Run(name, func(t *testing.T) {
			f := newWorkerFixture(t)
			f.storeSparse(c.count, c.size)
			upload := func(code string) *response { return f.call("PUT", "/v1/artifacts?timeout=1m", code) }
			upload("good 00").ok(200)
			var accepted atomic.Int32
			var wg sync.WaitGroup
			for i := range 12 {
				wg.Go(func() {
					if upload(fmt.Sprint("good ", 10+i)).status == 200 {
						accepted.Add(1)
					}
				})
			}
			wg.Wait()
			if files, err := os.ReadDir(f.dir); err != nil || accepted.Load() != 2 || len(files) != c.count+3 {
				t.Fatalf("%d uploads accepted and %d files stored, want 2 and %d (%v)", accepted.Load(), len(files), c.count+3, err)
			}
			upload("good 99").refused(429, "overloaded", "the limit is 4096 uploads or 1024 MiB")
			upload("good 00").ok(200) // a repeat needs no room

			f.is(f.create(`{"name": "x", "runtime": "exec", "source": "sha256:`+digestOf("good 00")+`"}`), "stopped")
			upload("good 99").ok(200)
		})
	}
}

// A store that is already over the limit opens, and takes the code of workers.
func TestArtifacts_OverLimit(t *testing.T) {
	f := newWorkerFixture(t)
	f.storeSparse(5, artifact.MaxSize)
	f.call("PUT", "/v1/artifacts", "good upload").refused(429, "overloaded", "5 uploads (1280 MiB)")
	f.create(`{"name": "x", "runtime": "exec", "source": "sha256:` + digestOf("good upload") + `"}`)
	f.call("PUT", "/v1/artifacts", "good upload").ok(200)
	f.is(f.create(`{"name": "y", "runtime": "exec", "source": "`+f.file("good file")+`"}`), "stopped")

	reopened, err := artifact.Open(f.dir)
	if err != nil {
		t.Fatal(err)
	}
	d, _ := artifact.ParseDigest(digestOf("from a peer"))
	if err := reopened.Fill(t.Context(), d, artifact.MaxSize, func(p *artifact.Part) error {
		_, err := io.WriteString(p, "from a peer")
		return err
	}); err != nil {
		t.Error(err)
	}
}

// spreadDeadlines is a node that reports the deadline of each SpreadArtifact.
type replicationDeadlines struct {
	api.Node
	deadlines chan time.Time
}

func (n replicationDeadlines) SpreadArtifact(ctx context.Context, d artifact.Digest) error {
	deadline, _ := ctx.Deadline()
	n.deadlines <- deadline
	return n.Node.SpreadArtifact(ctx, d)
}

// The default timeout is enough to copy code to six other voters over one 50 Mbit/s link.
// A timeout that the caller gives is kept.
func TestArtifacts_SpreadTimeout(t *testing.T) {
	const needed = 6 * artifact.MaxUpload * 8 * time.Second / 50e6
	f := newWorkerFixture(t)
	store, err := artifact.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	n := replicationDeadlines{f.node, make(chan time.Time, 1)}
	s := serve(t, n, api.WithArtifacts(store))
	code := strings.Repeat("x", artifact.MaxUpload)
	for _, c := range []struct {
		method, path, body string
		status             int
	}{
		{"PUT", "/v1/artifacts", code, 200},
		{"POST", "/v1/workers", `{"name": "x", "runtime": "exec", "source": "` + f.file(code) + `"}`, 201},
	} {
		began := time.Now()
		s.call(c.method, c.path, c.body).ok(c.status)
		if got := (<-n.deadlines).Sub(began); got < needed {
			t.Errorf("%s allows %v, want at least %v", c.path, got, needed)
		}
		s.call(c.method, c.path+"?timeout=1m", strings.Replace(c.body, `"x"`, `"y"`, 1)).ok(c.status)
		if got := time.Until(<-n.deadlines); got > time.Minute {
			t.Errorf("%s with a timeout of 1m allows %v", c.path, got)
		}
	}
}
