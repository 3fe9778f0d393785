package coord

import "io"

// SetStderr replaces standard error for a StuckConfig that has its own Exit.
func (s *StuckConfig) SetStderr(w io.Writer) { s.stderr = w }

// SetYield replaces runtime.Gosched in the measurement of c's running time, until undo is called.
func SetYield(c Cluster, yield func()) (undo func()) {
	mon := monitorFor(c)
	mon.running.yield = yield
	return mon.unref
}

const DefaultSettle = defaultSettle
