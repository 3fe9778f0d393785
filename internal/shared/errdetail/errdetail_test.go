package errdetail_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
)

func TestReasonOf(t *testing.T) {
	with := func(detail any) error {
		return fmt.Errorf("wrapped: %w", &fsm.Error{Code: fsm.CodeNotReady, Detail: detail})
	}
	for name, tt := range map[string]struct {
		err  error
		want errdetail.Reason
	}{
		"nil":          {nil, ""},
		"text only":    {errors.New("the node belongs to no cluster yet"), ""},
		"no detail":    {with(nil), ""},
		"local":        {with(errdetail.Detail{Reason: errdetail.NoCluster}), "no_cluster"},
		"from HTTP":    {with(json.RawMessage(`{"reason":"id_conflict"}`)), "id_conflict"},
		"other detail": {with(json.RawMessage(`[1]`)), ""},
	} {
		if got := errdetail.ReasonOf(tt.err); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
