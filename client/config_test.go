package client

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
)

func TestLinksNothingOfTheNode(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", "-f", "{{if not .Standard}}{{.ImportPath}}{{end}}", ".").Output()
	must(t, err)
	const module = "github.com/miwnode/miwnode/"
	deps := strings.Fields(string(out))
	equal(t, "last package", deps[len(deps)-1], module+"client")
	for _, dep := range deps[:len(deps)-1] {
		decodesFiles := strings.HasPrefix(dep, "golang.org/x/text/")
		if !strings.HasPrefix(dep, module+"internal/") && dep != "golang.org/x/sys/unix" && !decodesFiles {
			t.Errorf("package client depends on %s", dep)
		}
	}
	// The client cannot import these.
	equal(t, "shortest TTL", minTTL, fsm.MinSessionTTL)
	equal(t, "longest TTL", maxTTL, fsm.DefaultMaxSessionTTL)
}

func TestFromEnv(t *testing.T) {
	t.Chdir(t.TempDir())
	must(t, os.Mkdir("a,b", 0o700))
	for name, tc := range map[string]struct {
		env  map[string]string
		want Config
		err  string
	}{
		"default":        {want: Config{Addrs: []string{filepath.Join("miw-data", api.SocketName)}}},
		"data directory": {env: map[string]string{"MIW_DATA_DIR": "~/n1"}, want: Config{Addrs: []string{filepath.Join("home", "n1", api.SocketName)}}},
		"all": {
			env:  map[string]string{"MIW_ADDR": "unix://~/s, https://b:1,", "MIW_DATA_DIR": "x", "MIW_API_TOKEN_FILE": "t", "MIW_TLS_CA": "ca", "MIW_TIMEOUT": "1d"},
			want: Config{Addrs: []string{filepath.Join("home", "s"), "https://b:1"}, TokenFile: "t", TLSCA: "ca", Timeout: 24 * time.Hour},
		},
		"sockets":              {env: map[string]string{"MIW_ADDR": "a.sock,b.sock"}, want: Config{Addrs: []string{"a.sock", "b.sock"}}},
		"comma in a directory": {env: map[string]string{"MIW_ADDR": "a,b/s"}, want: Config{Addrs: []string{"a,b/s"}}},
		"watch":                {env: map[string]string{"MIW_ADDR": "s", "MIW_WATCH": "true"}, want: Config{Addrs: []string{"s"}}},
		"no watch":             {env: map[string]string{"MIW_ADDR": "s", "MIW_WATCH": "false"}, want: Config{Addrs: []string{"s"}, DisableWatch: true}},
		"not a boolean":        {env: map[string]string{"MIW_WATCH": "never"}, err: `MIW_WATCH is "never": it must be true or false`},
		"no unit":              {env: map[string]string{"MIW_TIMEOUT": "5"}, err: `MIW_TIMEOUT is "5": it must be a duration with a unit`},
		"no timeout":           {env: map[string]string{"MIW_TIMEOUT": "0s"}, err: "must be positive"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("HOME", "home")
			t.Setenv("USERPROFILE", "home")
			for _, v := range []string{"MIW_ADDR", "MIW_DATA_DIR", "MIW_API_TOKEN_FILE", "MIW_TLS_CA", "MIW_TIMEOUT", "MIW_WATCH"} {
				t.Setenv(v, tc.env[v])
			}
			got, err := FromEnv()
			if tc.err == "" && (err != nil || !reflect.DeepEqual(got, tc.want)) || !strings.Contains(fmt.Sprint(err), tc.err) {
				t.Errorf("got %+v, %v; want %+v, %q", got, err, tc.want, tc.err)
			}
		})
	}
}

func TestNew_InvalidConfig(t *testing.T) {
	socket, missing := []string{"miw.sock"}, filepath.Join(t.TempDir(), "missing")
	for want, cfg := range map[string]Config{
		"Addrs is empty":           {},
		"did you mean http://n1:1": {Addrs: []string{"n1:1"}},
		"or an http(s) URL":        {Addrs: []string{"ftp://n1"}},
		"TLS CA":                   {Addrs: []string{"https://n1"}, TLSCA: missing},
		"token file":               {Addrs: socket, TokenFile: missing},
		"both set":                 {Addrs: socket, TokenFile: missing, Token: "t"},
		"line breaks":              {Addrs: socket, Token: "t\n"},
		"between 2s and 1m0s":      {Addrs: socket, TTL: 10},
		"Timeout is -1ns":          {Addrs: socket, Timeout: -1},
		"DrainTimeout is -1ns":     {Addrs: socket, DrainTimeout: -1},
	} {
		if _, err := New(cfg); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func serve(t *testing.T, h http.HandlerFunc) []string {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return []string{server.URL}
}

func TestTokenFile_Rotation(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	var accepted atomic.Value
	rotate := func(token string) {
		must(t, os.WriteFile(file, []byte(token+"\r\n"), 0o600))
		accepted.Store("Bearer " + token)
	}
	rotate("the-first-long-token")
	c, err := New(Config{TokenFile: file, Addrs: serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != accepted.Load() {
			http.Error(w, `{"error":{"code":"unauthenticated"}}`, http.StatusUnauthorized)
			return
		}
		fmt.Fprint(w, `{"revision":1}`)
	})})
	must(t, err)
	defer c.Close()
	rotate("the-second-long-token")
	must(t, c.PutGroup(t.Context(), Group{Name: "g"}))
	accepted.Store("another")
	equal(t, "code", codeOf(c.PutGroup(t.Context(), Group{Name: "g"})), "unauthenticated")
}

func TestOtherServer(t *testing.T) {
	for _, body := range []string{"", "{}", "[]", "<html>"} {
		c, err := New(Config{Addrs: serve(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, body) })})
		must(t, err)
		if _, err := c.Acquire(t.Context(), "k"); !strings.Contains(fmt.Sprint(err), "is not a miwnode") {
			t.Errorf("response %q: got %v", body, err)
		}
		if err := errors.Join(c.Close(), c.Close()); err != nil {
			t.Error(err)
		}
	}
}
