package query

import (
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

func TestLeases_InternalKeysAreNotSingletons(t *testing.T) {
	for key, want := range map[string]string{
		"miw/group/shards/planner": "planner",
		"miw/worker/w1/load":       "internal",
		"reports/planner":          "singleton",
	} {
		if got := whoOf(wire.Lease{Key: key, Singleton: true, Holder: &wire.Holder{InstanceID: "host:1:id", Who: "runner-1"}}); got != want {
			t.Errorf("%s is held by %q, want %q", key, got, want)
		}
	}
}
