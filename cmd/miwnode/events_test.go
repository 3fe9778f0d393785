package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

// A broken stream resumes from its starting revision until --timeout expires.
func TestEvents_Outage(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/status" {
			fmt.Fprint(w, `{"revision": 7, "quorum": {"ok": true}}`)
		} else if got := r.URL.Query().Get("since"); got != "7" {
			t.Errorf("since is %q, want 7", got)
		}
	}))
	defer srv.Close()
	here(t, "events", "--addr", srv.URL, "--timeout", "300ms").ends(69).complains("did not return within --timeout (300ms)")
}
