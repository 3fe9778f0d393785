package api_test

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
)

const oldToken, newToken = "old-old-old-old-", "new-new-new-new-"

func writeTokens(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestReadToken(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	for _, tt := range []struct{ text, token, err string }{
		{text: "\uFEFF" + oldToken + "\r\n", token: oldToken},
		{text: "\xff\xfe" + strings.Join(strings.Split(oldToken, ""), "\x00") + "\x00", token: oldToken},
		{text: "\n" + newToken + "\n\n" + oldToken, token: newToken},
		{text: "# until May\n#" + oldToken + "\n" + newToken, token: newToken},
		{text: "#" + oldToken + "\n", token: "#" + oldToken},
		{text: " \n", err: "holds no token"},
		{text: "#" + oldToken + "\n#" + newToken, err: "holds no token"},
		{text: oldToken + "\nshort", err: "5 characters on line 2"},
		{text: oldToken + " " + newToken, err: "line 1: a token must be printable ASCII"},
	} {
		writeTokens(t, path, tt.text)
		token, err := api.ReadToken(path)
		if token != tt.token || (err == nil) != (tt.err == "") || err != nil && (!strings.Contains(err.Error(), tt.err) || strings.Contains(err.Error(), oldToken)) {
			t.Errorf("%q: got %q, %v; want %q, %q", tt.text, token, err, tt.token, tt.err)
		}
	}
}

// Removing a token ends its event stream and its wait, and leaves those of other tokens alone.
func TestServer_ReloadTokens(t *testing.T) {
	t.Parallel()
	n, path := startReady(t), filepath.Join(t.TempDir(), "token")
	writeTokens(t, path, oldToken)
	srv := runServer(t, n, api.ServerConfig{Listen: "127.0.0.1:0", TokenFile: path})
	s := &testAPI{t: t, node: n, url: "http://" + srv.Addr(), http: &http.Client{Transport: &http.Transport{}}}
	defer s.http.CloseIdleConnections()
	as := func(token string) []string { return []string{"Authorization", "Bearer " + token} }
	reload := func(text string, want ...string) {
		t.Helper()
		writeTokens(t, path, text)
		if changed, err := srv.Reload(); err != nil || !slices.Equal(changed, want) {
			t.Fatalf("with %q: got %v, %v; want %v", text, changed, err, want)
		}
	}

	local := serve(t, n)
	holder, waiter := local.session(`{"ttl": "1m"}`), local.session(`{"ttl": "1m"}`)
	local.call("POST", "/v1/leases/acquire", acquireBody("k", holder)).ok(200)
	waited := make(chan *response, 1)
	go func() {
		a, _ := s.try(t.Context(), "POST", "/v1/leases/acquire", acquireBody("k", waiter, "holder", "h", "wait", "30s"), as(oldToken)...)
		waited <- a
	}()
	queued := func() bool { return n.View().Waiting("k", waiter, "h") }
	waitUntil(t, n, "the acquire waits", queued)
	req, _ := http.NewRequestWithContext(t.Context(), "GET", s.url+"/v1/events", nil)
	req.Header.Set("Authorization", "Bearer "+oldToken)
	oldStream, err := s.http.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer oldStream.Body.Close()

	reload(oldToken+"\n"+newToken, path)
	reload(newToken + "\n" + oldToken)
	next := s.stream(t.Context(), "/v1/events?type=lease.granted", as(newToken)...)
	s.call("GET", "/v1/status", "", as(oldToken)...).ok(200)

	reload(newToken, path)
	s.call("GET", "/v1/status", "", as(oldToken)...).refused(401, "unauthenticated")
	(<-waited).refused(504, "uncertain", "token was removed")
	if queued() {
		t.Error("the acquire is still queued")
	}
	if _, err := io.ReadAll(oldStream.Body); err != nil {
		t.Errorf("the stream of the removed token: %v", err)
	}
	s.call("POST", "/v1/leases/acquire", acquireBody("other", waiter), as(newToken)...).ok(200)
	if e := dataOf(t, next()); e.Key != "other" {
		t.Errorf("the stream of the remaining token has %+v", e)
	}
}
