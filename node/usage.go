package node

import (
	"fmt"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/metric"
)

// budgetWarnings reports the budgets of the replicated state that are nine tenths full.
func budgetWarnings(u fsm.Usage) (warnings []string) {
	for _, b := range u.Budgets {
		if b.Bytes >= b.Limit/10*9 {
			warnings = append(warnings, fmt.Sprintf(
				"the replicated state uses %d MiB of its %s budget of %d MiB, beyond which clients are refused: close sessions, release leases, or shrink or delete groups",
				b.Bytes>>20, b.Name, b.Limit>>20))
		}
	}
	return warnings
}

var (
	descStateBytes = metric.Gauge("miw_state_bytes", "Estimated memory of the replicated state, by table.", "table")
	descBudgetUsed = metric.Gauge("miw_state_budget_used_bytes", "Part of the replicated state that counts toward a budget.", "budget")
	descBudget     = metric.Gauge("miw_state_budget_bytes", "Size of a budget of the replicated state.", "budget")
)

// collectUsage collects the size of the replicated state and its budgets.
func (n *Node) collectUsage(out metric.Scrape) {
	u := n.View().Usage()
	for table, bytes := range u.Tables {
		out.Add(descStateBytes, float64(bytes), table)
	}
	for _, b := range u.Budgets {
		out.Add(descBudgetUsed, float64(b.Bytes), b.Name)
		out.Add(descBudget, float64(b.Limit), b.Name)
	}
}
