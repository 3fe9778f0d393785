package node

import (
	"errors"

	"github.com/hashicorp/raft"
)

// watchedJournal tells of what is written to the journal. Its writer is one at a time.
type watchedJournal struct {
	journalFile
	seams *TestHooks

	at    int64 // of the last write
	bytes int
}

// WriteAt implements io.WriterAt.
func (w *watchedJournal) WriteAt(b []byte, at int64) (int, error) {
	before := StepLogWrite
	if at < frameStart {
		before = StepLogBegin
	}
	if err := hit(w.seams, before); err != nil {
		return 0, err
	}
	w.at, w.bytes = at, len(b)
	return w.journalFile.WriteAt(b, at)
}

// Sync implements journalFile.
func (w *watchedJournal) Sync() error {
	after := StepLogSynced
	if w.at < frameStart {
		after = StepLogBegun
	} else if err := hit(w.seams, StepLogSync); err != nil {
		if errors.Is(err, ErrTorn) {
			half := w.bytes / 2
			_, _ = w.journalFile.WriteAt(make([]byte, w.bytes-half), w.at+int64(half)) // it fails anyway
		}
		return err
	}
	if err := w.journalFile.Sync(); err != nil {
		return err
	}
	return hit(w.seams, after)
}

// watchedBolt tells of the entries that are moved to bolt.
type watchedBolt struct {
	boltLog
	seams *TestHooks
}

// StoreLogs implements boltLog.
func (w watchedBolt) StoreLogs(logs []*raft.Log) error {
	return around(w.seams, StepLogMove, StepLogMoved, func() error { return w.boltLog.StoreLogs(logs) })
}

// stableSteps are those around the saving of a key beside the log.
func stableSteps(key []byte) (before, after Failpoint) {
	switch string(key) {
	case voteTermKey:
		return StepVoteTermSave, StepVoteTermSaved
	case voteCandidateKey:
		return StepVoteSave, StepVoteSaved
	}
	return StepTermSave, StepTermSaved
}
