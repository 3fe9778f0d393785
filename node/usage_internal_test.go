package node

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func TestBudgetWarnings(t *testing.T) {
	got := budgetWarnings(fsm.Usage{Budgets: []fsm.Budget{
		{Name: "total", Bytes: 179 << 20, Limit: 200 << 20},
		{Name: "client", Bytes: 90 << 20, Limit: 100 << 20},
	}})
	if len(got) != 1 || !strings.Contains(got[0], "90 MiB of its client budget of 100 MiB") {
		t.Errorf("the warnings are %q", got)
	}
}
