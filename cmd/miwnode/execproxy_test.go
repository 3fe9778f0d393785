package main

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"testing"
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
