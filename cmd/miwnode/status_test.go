package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// serveStatus returns the URL of a server that responds to every request with status.
func serveStatus(t *testing.T, status string) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, status)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func TestStatus_RecoveryWait(t *testing.T) {
	const wait = "automatic recovery is waiting: 10.0.0.2:7400 does not respond"
	for name, fields := range map[string]string{
		"survivor":     `"cluster_id":"c","quorum":{"voters":3,"alive":1},"ready_reason":"not_ready: no leader is known: ` + wait + `"`,
		"other reason": `"cluster_id":"c","quorum":{"voters":3,"alive":1},"ready_reason":"not_ready: disk is full"`,
		"replacement":  `"ready_reason":"not_ready: no cluster yet; ` + wait + `"`,
	} {
		r := newCLI(t).run("status", "--addr", serveStatus(t, `{"recovery_wait":"`+wait+`",`+fields+`}`)).ends(69)
		if all := r.out + r.errOut; strings.Count(all, wait) != 1 || strings.Contains(all, "miwnode recover") {
			t.Errorf("%s: want the wait once, and no advice to recover:\n%s", name, all)
		}
	}
}

func TestStatus_LastRecovery(t *testing.T) {
	for contact, want := range map[string]string{
		`,"last_leader_contact":"2026-01-02T03:03:00Z"`: "writes after its last contact with a leader, at 2026-01-02 03:03:00.000Z, are lost",
		``: "its last contact with a leader is unknown",
	} {
		addr := serveStatus(t, `{"quorum":{"ok":true},"last_recovery":{"at":"2026-01-02T03:04:05Z","node_id":"n3"`+contact+`}}`)
		newCLI(t).run("status", "--addr", addr).ends(0).shows("automatically at 2026-01-02 03:04:05.000Z from node n3; " + want)
	}
}
