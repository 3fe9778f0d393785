package raftstore

import (
	"errors"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/failpoint"
)

// watchedJournal tells of what is written to the journal. Its writer is one at a time.
type watchedJournal struct {
	journalFile
	seams *failpoint.Hooks

	at    int64 // of the last write
	bytes int
}

// WriteAt implements io.WriterAt.
func (w *watchedJournal) WriteAt(b []byte, at int64) (int, error) {
	before := failpoint.LogWrite
	if at < frameStart {
		before = failpoint.LogBegin
	}
	if err := failpoint.Hit(w.seams, before); err != nil {
		return 0, err
	}
	w.at, w.bytes = at, len(b)
	return w.journalFile.WriteAt(b, at)
}

// Sync implements journalFile.
func (w *watchedJournal) Sync() error {
	after := failpoint.LogSynced
	if w.at < frameStart {
		after = failpoint.LogBegun
	} else if err := failpoint.Hit(w.seams, failpoint.LogSync); err != nil {
		if errors.Is(err, failpoint.ErrTorn) {
			half := w.bytes / 2
			_, _ = w.journalFile.WriteAt(make([]byte, w.bytes-half), w.at+int64(half)) // it fails anyway
		}
		return err
	}
	if err := w.journalFile.Sync(); err != nil {
		return err
	}
	return failpoint.Hit(w.seams, after)
}

// watchedBolt tells of the entries that are moved to bolt.
type watchedBolt struct {
	boltLog
	seams *failpoint.Hooks
}

// StoreLogs implements boltLog.
func (w watchedBolt) StoreLogs(logs []*raft.Log) error {
	return failpoint.Around(w.seams, failpoint.LogMove, failpoint.LogMoved, func() error { return w.boltLog.StoreLogs(logs) })
}

// stableSteps are those around the saving of a key beside the log.
func stableSteps(key []byte) (before, after failpoint.Name) {
	switch string(key) {
	case voteTermKey:
		return failpoint.VoteTermSave, failpoint.VoteTermSaved
	case voteCandidateKey:
		return failpoint.VoteSave, failpoint.VoteSaved
	}
	return failpoint.TermSave, failpoint.TermSaved
}
