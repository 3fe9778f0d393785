package main

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
)

func TestRevokeWarning(t *testing.T) {
	l := api.Lease{Key: "k", Token: 7, Holder: &api.Holder{NodeID: "n1"}}
	if got := revokeWarning([]api.Lease{l}, 7); got != "" {
		t.Errorf("a healthy holder: %q", got)
	}
	l.Stuck = &api.Stuck{}
	if got := revokeWarning([]api.Lease{l}, 6); got != "" {
		t.Errorf("another grant: %q", got)
	}
	if got := revokeWarning([]api.Lease{l}, 7); !strings.Contains(got, `process on node "n1"`) || !strings.Contains(got, "code 75") {
		t.Errorf("a stuck holder: %q", got)
	}
}
