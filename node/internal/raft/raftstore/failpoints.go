package raftstore

import (
	"errors"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/failpoint"
)

// failpointWAL adds failpoints to the writes and syncs of a WAL file. It is not safe for
// concurrent use.
type failpointWAL struct {
	walFile
	hooks *failpoint.Hooks

	at    int64 // offset of the last write
	bytes int
}

// WriteAt implements io.WriterAt.
func (w *failpointWAL) WriteAt(b []byte, at int64) (int, error) {
	before := failpoint.LogWrite
	if at < frameStart {
		before = failpoint.LogBegin
	}
	if err := failpoint.Hit(w.hooks, before); err != nil {
		return 0, err
	}
	w.at, w.bytes = at, len(b)
	return w.walFile.WriteAt(b, at)
}

// Sync implements walFile.
func (w *failpointWAL) Sync() error {
	after := failpoint.LogSynced
	if w.at < frameStart {
		after = failpoint.LogBegun
	} else if err := failpoint.Hit(w.hooks, failpoint.LogSync); err != nil {
		if errors.Is(err, failpoint.ErrTorn) {
			half := w.bytes / 2
			_, _ = w.walFile.WriteAt(make([]byte, w.bytes-half), w.at+int64(half)) // Sync fails in any case
		}
		return err
	}
	if err := w.walFile.Sync(); err != nil {
		return err
	}
	return failpoint.Hit(w.hooks, after)
}

// failpointBolt adds failpoints around writes of entries to bolt.
type failpointBolt struct {
	boltLog
	hooks *failpoint.Hooks
}

// StoreLogs implements boltLog.
func (w failpointBolt) StoreLogs(logs []*raft.Log) error {
	return failpoint.Around(w.hooks, failpoint.LogMove, failpoint.LogMoved, func() error { return w.boltLog.StoreLogs(logs) })
}

// stableFailpoints returns the failpoints before and after a write of a stable store key.
func stableFailpoints(key []byte) (before, after failpoint.Name) {
	switch string(key) {
	case voteTermKey:
		return failpoint.VoteTermSave, failpoint.VoteTermSaved
	case voteCandidateKey:
		return failpoint.VoteSave, failpoint.VoteSaved
	}
	return failpoint.TermSave, failpoint.TermSaved
}
