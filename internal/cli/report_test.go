package cli

import (
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
)

// A node that knows its storage mode gives better advice than the command line can.
func TestHint_NodeGivesAdvice(t *testing.T) {
	for _, code := range []fsm.Code{fsm.CodeNoQuorum, fsm.CodeNotReady} {
		if hint := hintFor(fsm.Errorf(code, "too few voters still have their data: run miwnode recover on a survivor")); hint != "" {
			t.Errorf("code %v: hint %q, want none", code, hint)
		}
	}
}

// The reason selects the hint even if the message has none of the released phrases.
func TestHint_Reason(t *testing.T) {
	for _, tt := range []struct {
		code     fsm.Code
		reason   errdetail.Reason
		wantHint bool
	}{
		{fsm.CodeNoQuorum, "", true},
		{fsm.CodeNoQuorum, errdetail.NoCluster, false},
		{fsm.CodeNoQuorum, errdetail.IDConflict, false},
		{fsm.CodeNotReady, errdetail.NoCluster, true},
		{fsm.CodeNotReady, errdetail.IDConflict, false},
		{fsm.CodeNoQuorum, errdetail.LostToRival, false},
		{fsm.CodeNotReady, errdetail.LostToRival, false},
	} {
		if hint := hintFor(errdetail.New(tt.code, tt.reason, "reworded")); (hint != "") != tt.wantHint {
			t.Errorf("code %v, reason %q: hint %q, want one: %v", tt.code, tt.reason, hint, tt.wantHint)
		}
	}
}
