package raftsupervisor

import (
	"errors"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/miwnode/miwnode/node/internal/raft/raftstore"
)

// HasState reports whether raft has stored anything that a wipe would lose. It returns true if
// the store cannot be read.
func (s *Supervisor) HasState() bool {
	if partial, err := s.partiallyBootstrapped(); partial || err != nil {
		return err != nil
	}
	ok, err := raft.HasExistingState(s.Store, s.Store, s.Snapshots)
	return ok || err != nil
}

// bootstrapTerm is the term of a cluster's first entry. Raft saves the term before it writes
// that entry. No node ever leads in this term.
const bootstrapTerm = 1

// partiallyBootstrapped reports whether a bootstrap was interrupted between saving the term
// and writing the first entry. The log is then still empty, but raft would refuse to bootstrap
// again.
func (s *Supervisor) partiallyBootstrapped() (bool, error) {
	term, err := s.Store.GetUint64([]byte(raftstore.TermKey))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return false, nil
	}
	if err != nil || term != bootstrapTerm {
		return false, err
	}
	last, err := s.Store.LastIndex()
	if err != nil || last > 0 {
		return false, err
	}
	snaps, err := s.Snapshots.List()
	return len(snaps) == 0, err
}

// UndoPartialBootstrap resets the term that an interrupted bootstrap has left, if any, so that
// raft can bootstrap again.
func (s *Supervisor) UndoPartialBootstrap() error {
	partial, err := s.partiallyBootstrapped()
	if err != nil || !partial {
		return err
	}
	return s.Store.SetTerm(0)
}
