package node

const (
	// divergedFile marks a data directory whose replica differs from the majority.
	divergedFile = "diverged.json"
	// rebuildAdvice tells how to replace a replica.
	rebuildAdvice = "move its data directory aside and start it with an empty one; it then copies the state from the cluster"
)

// divergedRecord is the content of divergedFile.
type divergedRecord struct {
	Format int    `json:"format"`
	Reason string `json:"reason"`
}

func (r divergedRecord) err(dir string) error {
	return &folderError{dir: dir, kind: ErrDataDirDamaged, text: r.Reason + "; to rebuild this node, " + rebuildAdvice}
}

// checkNotDiverged refuses a data directory that has the mark.
func checkNotDiverged(f *folder) error {
	var r divergedRecord
	if found, err := f.read(divergedFile, &r); !found {
		return err
	}
	return r.err(f.dir)
}
