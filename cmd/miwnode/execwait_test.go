package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/api"
)

// After a recovery the key is free but cannot be granted yet.
func TestExec_ReportsBarredGrants(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0")
	n.signal(syscall.SIGTERM)
	n.ends(0)
	n.cli.run("recover", "--data-dir", n.dir, "--yes").ends(0)
	n.again()
	n.ready()
	n.cli.run("exec", "--key", "k", "--wait", "0s", "--", "true").ends(124).complains("was recovered and grants no lease")
}

// The grant_bar field of the status decides, not the text of a warning.
func TestExec_GrantBarField(t *testing.T) {
	for status, want := range map[string]string{
		`{"grant_bar":"10s","grant_bar_reason":"the cluster is new"}`: "the cluster is new",
		`{"grant_bar":"10s"}`:                        "the cluster was recovered and grants no lease until a leader has served for 10s, because former holders may still be running",
		`{"warnings":["the cluster was recovered"]}`: "",
	} {
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, status) }))
		defer node.Close()
		c, err := api.NewClient(api.ClientConfig{Addr: node.URL})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		w := &leaseWaiter{e: &execution{client: c}}
		if got := w.describeGrantBar(t.Context()); got != want {
			t.Errorf("status %s: got %q, want %q", status, got, want)
		}
	}
}
