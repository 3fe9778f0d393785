package guard

import "time"

// Leftover is the former name of [Orphan].
//
// Deprecated: Use [Orphan].
type Leftover = Orphan

// Leftovers is the former name of [KillOrphans].
//
// Deprecated: Use [KillOrphans].
func Leftovers(dir string, timeout time.Duration) ([]Orphan, error) { return KillOrphans(dir, timeout) }
