package worker

import "github.com/miwnode/miwnode/internal/hook/termwatch"

// SetTerminations replaces the node's guard as the source of signals. Call it before any worker runs.
func (c *Catalog) SetTerminations(s termwatch.Source) { c.terminations = s }
