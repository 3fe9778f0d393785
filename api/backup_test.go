package api_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// backupFunc is a node whose backup a test controls.
type backupFunc struct {
	api.Node
	backup func(context.Context, io.Writer) error
}

func (n backupFunc) Backup(ctx context.Context, w io.Writer) error { return n.backup(ctx, w) }

// sending writes data and then returns err.
func sending(n api.Node, data []byte, err error) api.Node {
	return backupFunc{n, func(_ context.Context, w io.Writer) error {
		_, writeErr := w.Write(data)
		return errors.Join(writeErr, err)
	}}
}

func clientOf(t *testing.T, addr, token string) *admin.Client {
	t.Helper()
	c, err := admin.NewClient(admin.Config{Addr: addr, Token: token})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func TestBackup_Stream(t *testing.T) {
	n := startReady(t)
	large := bytes.Repeat([]byte("0123456789"), 2<<20) // beyond every limit on bodies
	broken := errors.New("disk failed")

	t.Run("of a node", func(t *testing.T) {
		s := serve(t, n)
		s.call("POST", "/v1/leases/acquire", acquireBody("backed-up-key", s.session(`{"ttl": "1m"}`))).ok(200)
		var got bytes.Buffer
		if err := clientOf(t, s.url, "").Backup(t.Context(), &got); err != nil {
			t.Fatal(err)
		}
		content, sum := got.Bytes()[:got.Len()-sha256.Size], got.Bytes()[got.Len()-sha256.Size:]
		if sha256.Sum256(content) != [sha256.Size]byte(sum) || !bytes.Contains(content, []byte("backed-up-key")) {
			t.Errorf("the backup fails its checksum or lacks the lease: %q", got.Bytes())
		}
	})
	t.Run("large", func(t *testing.T) {
		var got bytes.Buffer
		err := clientOf(t, serve(t, sending(n, large, nil)).url, "").Backup(t.Context(), &got)
		if err != nil || !bytes.Equal(got.Bytes(), large) {
			t.Errorf("got %d of %d bytes, error %v", got.Len(), len(large), err)
		}
	})
	t.Run("failure before the first byte", func(t *testing.T) {
		var got bytes.Buffer
		err := clientOf(t, serve(t, sending(n, nil, broken)).url, "").Backup(t.Context(), &got)
		if e, ok := errors.AsType[*fsm.Error](err); !ok || e.Code != fsm.CodeInternal || !strings.Contains(e.Message, "disk failed") || got.Len() > 0 {
			t.Errorf("got %q, error %v", got.Bytes(), err)
		}
	})
	t.Run("failure in mid-stream", func(t *testing.T) {
		for _, size := range []int{1, 1 << 20} {
			h := socketHandler(sending(n, large[:size], broken), api.WithToken("secret"))
			recovering := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				defer func() { _ = recover() }()
				h.ServeHTTP(w, r)
			})
			for _, h := range []http.Handler{h, recovering} {
				err := clientOf(t, serveHandler(t, n, h).url, "secret").Backup(t.Context(), io.Discard)
				if !errors.Is(err, io.ErrUnexpectedEOF) {
					t.Errorf("after %d bytes: error %v, want an unexpected EOF", size, err)
				}
			}
		}
	})
	t.Run("another server", func(t *testing.T) {
		s := serveHandler(t, n, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "<html>") }))
		if err := clientOf(t, s.url, "").Backup(t.Context(), io.Discard); err == nil || !strings.Contains(err.Error(), "not a miwnode") {
			t.Errorf("error %v", err)
		}
	})
	t.Run("authorized like a write", func(t *testing.T) {
		source := sending(n, []byte("secrets"), nil)
		serve(t, source, api.WithToken("secret")).call("GET", "/v1/backup", "").refused(401, "unauthenticated")
		serve(t, source).call("GET", "/v1/backup", "", "Sec-Fetch-Site", "cross-site").refused(403, "permission_denied")
	})
}

func TestBackup_Limits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
		c.WaitReady()
		h := socketHandler(backupFunc{c.Node(0), func(_ context.Context, w io.Writer) error {
			time.Sleep(10 * time.Second) // twice the default timeout of other calls
			_, err := io.WriteString(w, "backup")
			return err
		}})
		var wg sync.WaitGroup
		for range 2 {
			wg.Go(func() { expect(t, h, "GET /v1/backup", 200, "backup") })
		}
		synctest.Wait()
		expect(t, h, "GET /v1/backup", 429, "overloaded")
		wg.Wait()

		c.Crash(1)
		c.Crash(2)
		began := time.Now()
		expect(t, h, "GET /v1/backup", 503, "no_quorum")
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("no_quorum came after %v", took)
		}
	})
}
