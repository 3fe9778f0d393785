package node

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/miwnode/miwnode/fsm"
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
	descStateBytes = prometheus.NewDesc("miw_state_bytes", "Estimated memory of the replicated state, by table.", []string{"table"}, nil)
	descBudgetUsed = prometheus.NewDesc("miw_state_budget_used_bytes", "Part of the replicated state that counts toward a budget.", []string{"budget"}, nil)
	descBudget     = prometheus.NewDesc("miw_state_budget_bytes", "Size of a budget of the replicated state.", []string{"budget"}, nil)
)

// collectUsage collects the size of the replicated state and its budgets.
func (n *Node) collectUsage(out scrape) {
	u := n.View().Usage()
	for table, bytes := range u.Tables {
		out.gauge(descStateBytes, float64(bytes), table)
	}
	for _, b := range u.Budgets {
		out.gauge(descBudgetUsed, float64(b.Bytes), b.Name)
		out.gauge(descBudget, float64(b.Limit), b.Name)
	}
}
