package main

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

func TestHealthAddr(t *testing.T) {
	addrs, err := localcluster.FreeAddrs(3)
	if err != nil {
		t.Fatal(err)
	}
	c := newCLI(t)
	health := addrs[2]
	_, port, _ := net.SplitHostPort(health)
	probe := c.with("MIW_HEALTH_ADDR=:" + port)
	probe.run("health").ends(1).complains("127.0.0.1:" + port)

	token := c.write("token", "0123456789abcdef0123")
	first := c.launchNode("n1", "--bind", addrs[0], "--join", addrs[1], "--bootstrap-expect", "2", "--health-addr", health, "--api-token-file", token)
	first.says("listener=health")
	probe.run("health").ends(0).shows("healthy")
	probe.run("health", "--ready").ends(1).complains("not ready")
	first.says("waiting for a cluster")
	probe.run("health", "--serving").ends(1).complains("no cluster yet")
	probe.run("health", "--serving", "--ready").ends(2).complains("either --ready or --serving")

	second := c.startNode("n2", "--bind", addrs[1], "--join", addrs[0], "--bootstrap-expect", "2")
	first.ready()
	probe.run("health", "--ready").ends(0).shows("ready")
	probe.run("health", "--serving").ends(0).shows("serving")

	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for _, call := range []struct {
		method, path string
		status       int
		body         string
	}{
		{"GET", "/healthz", 200, `"ok":true`},
		{"GET", "/readyz", 200, `"ok":true`},
		{"GET", "/servingz", 200, `"ok":true`},
		{"GET", "/metrics", 200, "\nmiw_"},
		{"GET", "/v1/status", 404, "serves only"},
		{"GET", "/healthz/../v1/leases", 404, "serves only"},
		{"POST", "/v1/workers", 404, "serves only"},
		{"POST", "/metrics", 404, "serves only"},
	} {
		req, err := http.NewRequestWithContext(t.Context(), call.method, "http://"+health+call.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != call.status || !strings.Contains(string(body), call.body) {
			t.Errorf("%s %s: %d %.200s; want %d with %q", call.method, call.path, resp.StatusCode, body, call.status, call.body)
		}
	}

	first.signal(syscall.SIGTERM)
	first.ends(0)
	probe.run("health").ends(1)
	probe.run("health", "--data-dir", second.dir).ends(0) // the flag wins over the variable
}

func TestHealthAddr_Invalid(t *testing.T) {
	c := newCLI(t)
	for addr, want := range map[string]string{
		"7481":                  "it must be host:port or :port",
		"http://localhost:7481": "it must be host:port or :port",
		":70000":                "it must be host:port or :port",
		":7400":                 "--bind (127.0.0.1:7400) uses that port",
		"localhost:7480":        "--api (127.0.0.1:7480) uses that port",
	} {
		c.run("start", "--check-config", "--health-addr", addr).ends(2).complains("--health-addr is", want)
	}
	c.run("start", "--check-config", "--health-addr", ":7481").ends(0)
	c.with("MIW_HEALTH_ADDR=7481").run("health").ends(2).complains("MIW_HEALTH_ADDR is")

	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer other.Close()
	c.run("health", "--addr", other.URL).ends(1).complains("is not a miwnode")
}

func TestHealthAddrWithAZone(t *testing.T) {
	addrs, err := localcluster.FreeAddrs(1)
	if err != nil {
		t.Fatal(err)
	}
	addr := strings.Replace(addrs[0], "127.0.0.1", "[::1%lo]", 1)
	newCLI(t).run("health", "--health-addr", addr).ends(1).complains("no node answers at http://[::1%25lo]:")
}

func TestListenersMayShareAPortOnDifferentAddresses(t *testing.T) {
	c := newCLI(t)
	c.run("start", "--check-config", "--bind", "[::1]:7400", "--api", "127.0.0.1:7400").ends(0)
	c.run("start", "--check-config", "--bind", "localhost:7400", "--api", "127.0.0.1:7400").ends(2).complains("uses that port")
}
