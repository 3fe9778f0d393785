package transport_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/transport"
	"github.com/miwnode/miwnode/transport/memnet"
)

const (
	oldSecret = "old-old-old-old-old-old-old-old-\n"
	newSecret = "new-new-new-new-new-new-new-new-\n"
)

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// withSecret secures a node with a secret file and returns its path.
func withSecret(t *testing.T, text string) (option, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "secret")
	writeFile(t, path, text)
	s, err := transport.LoadSecret(path)
	if err != nil {
		t.Fatal(err)
	}
	if printed := fmt.Sprintf("%v %+v %#v", s, s, s); strings.Contains(printed, text[:8]) {
		t.Errorf("printing a Secret shows it: %s", printed)
	}
	return option{config: func(c *transport.Config) { c.Secret, c.Insecure = s, false }}, path
}

func TestSecret_Handshake(t *testing.T) {
	for _, tt := range []struct {
		a, b string
		ok   bool
	}{
		{oldSecret, oldSecret, true},
		{oldSecret, oldSecret + newSecret, true},
		{oldSecret + newSecret, newSecret + oldSecret, true},
		{newSecret + oldSecret, newSecret, true},
		{oldSecret, newSecret, false},
		{oldSecret, newSecret + oldSecret, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := memnet.New(1)
			defer n.Close()
			ca, _ := withSecret(t, tt.a)
			cb, _ := withSecret(t, tt.b)
			a, b := listen(t, n, "a", ca), listen(t, n, "b", cb)
			for _, err := range []error{callEcho(a, b.Addr(), "b"), callEcho(b, a.Addr(), "a")} {
				if !tt.ok {
					wantRefusal(t, err, transport.RefusedSecret)
				} else if err != nil {
					t.Errorf("%q and %q: %v", tt.a, tt.b, err)
				}
			}
		})
	}
}

func TestSecret_PeerWithoutOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		secret, _ := withSecret(t, oldSecret)
		a, plain, files := listen(t, n, "a", secret), listen(t, n, "plain"), listen(t, n, "files", withTLS(certificate(t, newCA(t), "files")))
		wantRefusal(t, callEcho(plain, a.Addr(), "a"), transport.RefusedNeedsTLS)
		wantRefusal(t, callEcho(files, a.Addr(), "a"), transport.RefusedBadCertificate)
		wantRefusal(t, callEcho(a, files.Addr(), "files"), transport.RefusedSecret)
	})
}

// A call in flight survives a rotation, but a peer that stays on the removed
// secret loses its connection.
func TestSecret_Withdrawal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		start := func(id string) (*member, string) {
			c, path := withSecret(t, oldSecret)
			return listen(t, n, id, c), path
		}
		server, serverFile := start("server")
		client, clientFile := start("client")
		stale, _ := start("stale")
		server.Serve(func(ctx context.Context, _ transport.Identity, _ transport.Method, body []byte) ([]byte, error) {
			if string(body) == "wait" {
				<-ctx.Done()
			}
			time.Sleep(700 * time.Millisecond)
			return body, nil
		})
		waiting := make(chan error, 1)
		go func() {
			_, _, err := stale.Call(t.Context(), server.Addr(), "server", 1, []byte("wait"))
			waiting <- err
		}()
		for _, text := range []string{oldSecret, oldSecret + newSecret, newSecret + oldSecret, newSecret} {
			if len(waiting) > 0 {
				t.Fatalf("cut off while its secret is accepted: %v", <-waiting)
			}
			writeFile(t, serverFile, text)
			writeFile(t, clientFile, text)
			for range 15 {
				if err := callEcho(client, server.Addr(), "server"); err != nil {
					t.Fatalf("with %q: %v", text, err)
				}
			}
		}
		if len(waiting) == 0 {
			t.Fatal("a connection outlives its secret")
		}
		if err := <-waiting; !errors.Is(err, transport.ErrConnLost) {
			t.Errorf("got %v, want a lost connection", err)
		}
		wantRefusal(t, callEcho(stale, server.Addr(), "server"), transport.RefusedSecret)
	})
}

func TestSecret_NeverExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		secret, _ := withSecret(t, oldSecret)
		var cfg transport.Config
		secret.config(&cfg)
		cfg.Network, cfg.Identity = n.Host("a"), func() transport.Identity { return transport.Identity{NodeID: "a"} }
		a, err := transport.NewClient(cfg) // a client has no timers, so years pass quickly
		if err != nil {
			t.Fatal(err)
		}
		defer a.Close()
		for _, id := range []string{"b", "c"} {
			peer := listen(t, n, id, secret)
			if err := callEcho(&member{Transport: a}, peer.Addr(), id); err != nil {
				t.Fatal(err)
			}
			_ = peer.Close()
			time.Sleep(50 * 365 * 24 * time.Hour)
		}
	})
}
