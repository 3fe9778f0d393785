package guard

// Leftover is the former name of [Orphan].
//
// Deprecated: Use [Orphan].
type Leftover = Orphan
