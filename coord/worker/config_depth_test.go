package worker_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
)

// The Client names the limit for exactly the valid JSON that the state machine refuses.
func TestClient_ConfigNestedTooDeeply(t *testing.T) {
	nest := func(n int, left, inner, right string) string {
		return strings.Repeat(left, n) + inner + strings.Repeat(right, n)
	}
	bubble(t, func(t *testing.T, w *world) {
		a := w.join("a", w.stateful("a"))
		id := a.create(worker.Spec{Source: "f"}).ID
		for config, refused := range map[string]bool{
			nest(1000, "[", "1", "]"): false, nest(1001, "[", "1", "]"): true,
			nest(1001, "[ ", "", " ]"): false, nest(1002, "[", "", "]"): true, nest(20_000, "[", "", "]"): true,
			nest(1000, `{"a":`, "1", "}"): false, nest(1001, `{"a":`, "1", "}"): true,
			`"\"` + nest(2000, "[", "1", "") + `"`: false, "[" + nest(2000, "[],", "1", "") + "]": false,
		} {
			what := fmt.Sprintf("%.8s of %d bytes", config, len(config))
			op := &fsm.CreateWorker{WorkerId: id, Name: "w", Runtime: worker.RuntimeFunc, Source: "f", Config: []byte(config)}
			equal(t, fsm.Check(op, fsm.Version) != nil, refused, what+": refused by the state machine")
			errs := []error{a.Check(worker.Spec{Name: "w", Runtime: worker.RuntimeFunc, Source: "f", Config: op.Config})}
			if !refused {
				wantErr(t, errs[0], nil)
				continue
			}
			_, err := a.Reload(t.Context(), id, worker.Source{}, worker.With(worker.Settings{Config: op.Config}))
			for _, err := range append(errs, err) {
				wantErr(t, err, fsm.ErrInvalidArgument)
				equal(t, strings.Contains(fmt.Sprint(err), "at most 1000 levels"), true, what+": names the limit")
			}
		}
	})
}
