package operate

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

func TestRevokeWarning(t *testing.T) {
	l := wire.Lease{Key: "k", Token: 7, Holder: &wire.Holder{NodeID: "n1"}}
	if got := revokeWarning([]wire.Lease{l}, 7); got != "" {
		t.Errorf("a healthy holder: %q", got)
	}
	l.Stuck = &wire.Stuck{}
	if got := revokeWarning([]wire.Lease{l}, 6); got != "" {
		t.Errorf("another grant: %q", got)
	}
	if got := revokeWarning([]wire.Lease{l}, 7); !strings.Contains(got, `process on node "n1"`) || !strings.Contains(got, "code 75") {
		t.Errorf("a stuck holder: %q", got)
	}
}
