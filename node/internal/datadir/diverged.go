package datadir

const (
	// DivergedFile marks a data directory whose replica differs from the majority.
	DivergedFile = "diverged.json"
	// RebuildAdvice tells how to replace a replica.
	RebuildAdvice = "move its data directory aside and start it with an empty one; it then copies the state from the cluster"
)

// DivergedRecord is the content of divergedFile.
type DivergedRecord struct {
	Format int    `json:"format"`
	Reason string `json:"reason"`
}

func (r DivergedRecord) Err(dir string) error {
	return &Error{Dir: dir, Kind: ErrDamaged, Text: r.Reason + "; to rebuild this node, " + RebuildAdvice}
}

// CheckNotDiverged refuses a data directory that has the mark.
func CheckNotDiverged(d *Dir) error {
	var r DivergedRecord
	if found, err := d.Read(DivergedFile, &r); !found {
		return err
	}
	return r.Err(d.Root)
}
