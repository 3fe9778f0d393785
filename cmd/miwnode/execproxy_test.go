package main

import (
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func TestProcess_ExecWaitsThroughProxyErrors(t *testing.T) {
	t.Parallel()
	c, addrs := newCLI(t), clusterAddrs(t, 2)
	c.run("keygen", "--out", "token").ends(0)
	c.startNode("n", "--bind", addrs[0], "--api", addrs[1], "--api-client-token-file", "token")
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addrs[1]})
	var failOnce sync.Map
	failOnce.Store("/v1/sessions", http.StatusBadGateway)
	failOnce.Store("/v1/leases/acquire", http.StatusGatewayTimeout)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status, fails := failOnce.LoadAndDelete(r.URL.Path); fails {
			w.Header().Set("Content-Type", "text/html")
			w.WriteHeader(status.(int))
			return
		}
		node.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	c.run("exec", "--addr", proxy.URL, "--api-token-file", "token", "--key", "k", "--", "echo", "ran").
		ends(0).shows("ran").says("a proxy responded with 502 Bad Gateway; retrying")
}

func TestProcess_ExecWithoutWatch(t *testing.T) {
	t.Parallel()
	c, addrs := newCLI(t), clusterAddrs(t, 2)
	c.startNode("n", "--bind", addrs[0], "--api", addrs[1])
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addrs[1]})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/watch") {
			t.Errorf("exec sent %s", r.URL)
		}
		node.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	exec := []string{"exec", "--addr", proxy.URL, "--key", "k", "--", "sleep", "2"}
	c.with("MIW_WATCH=never").run(exec...).ends(2).complains(`MIW_WATCH is "never": it must be true or false`)
	c.with("MIW_WATCH=false").run(exec...).ends(0)
}

func TestProcess_ProxyWithOnlyHTTP2(t *testing.T) {
	t.Parallel()
	c, addrs := newCLI(t), clusterAddrs(t, 2)
	c.run("keygen", "--out", "token").ends(0)
	c.startNode("n", "--bind", addrs[0], "--api", addrs[1], "--api-token-file", "token")
	proxy := httptest.NewUnstartedServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addrs[1]}))
	proxy.EnableHTTP2, proxy.Config.Protocols = true, new(http.Protocols)
	proxy.Config.Protocols.SetHTTP2(true)
	proxy.StartTLS()
	t.Cleanup(proxy.Close)
	ca := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: proxy.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	c = c.with("MIW_ADDR="+proxy.URL, "MIW_TLS_CA="+ca, "MIW_API_TOKEN_FILE=token")
	c.run("status").ends(0)
	c.run("backup", "miw.backup").ends(0)

	stream := signIn(c.start("ui")).events("")
	events := c.start("events", "--since", "0")
	holder := c.start("exec", "--key", "nightly", "--", "sh", "-c", "echo holds; exec sleep 600")
	holder.says("holds")
	events.says("nightly")
	awaitEvent(t, stream, fsm.EventLeaseGranted.String())

	proxy.CloseClientConnections()
	holder.signal(syscall.SIGTERM)
	holder.ends(143)
	c.run("exec", "--key", "nightly", "--wait", "0s", "--", "true").ends(0)
}
