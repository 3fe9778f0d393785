package coord

import "io"

// SetStderr replaces standard error for a StuckConfig that has its own Exit.
func (s *StuckConfig) SetStderr(w io.Writer) { s.stderr = w }

const DefaultSettle = defaultSettle
