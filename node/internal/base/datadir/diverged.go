package datadir

const (
	// DivergedFile marks a data directory whose replica differs from the majority.
	DivergedFile = "diverged.json"
	// RebuildAdvice is the instruction for replacing a replica, for use in errors.
	RebuildAdvice = "move its data directory aside and start it with an empty one; it then copies the state from the cluster"
)

// DivergedRecord is the content of DivergedFile.
type DivergedRecord struct {
	Format int    `json:"format"`
	Reason string `json:"reason"`
}

// Err returns the error with which a node refuses to use dir.
func (r DivergedRecord) Err(dir string) error {
	return &Error{Dir: dir, Kind: ErrDamaged, Text: r.Reason + "; to rebuild this node, " + RebuildAdvice}
}

// CheckNotDiverged returns an error if d contains DivergedFile.
func CheckNotDiverged(d *Dir) error {
	var r DivergedRecord
	if found, err := d.Read(DivergedFile, &r); !found {
		return err
	}
	return r.Err(d.Root)
}
