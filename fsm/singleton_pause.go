package fsm

import (
	"errors"
	"iter"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// maxPausedSingletons bounds the pauses in place of the budget, so that work can be stopped in a full state.
const maxPausedSingletons = 1000

// SingletonPause returns the pause of the singleton with the given key, or nil.
func (v *View) SingletonPause(key string) *Mark { return v.pauseOf(key) }

// PausedSingletons yields the keys of the paused singletons in order, each with its pause.
func (v *View) PausedSingletons() iter.Seq2[string, *Mark] { return v.pauses.Scan }

func (t *tables) pauseOf(key string) *Mark {
	m, _ := t.pauses.Get(key)
	return m
}

// pausedFor reports whether a pause keeps key from a holder. It does not apply to a node's Once, because
// the node's readiness and all its other work wait for that.
func (t *tables) pausedFor(key string, sess *Session, holder string) bool {
	return t.pauseOf(key) != nil && (sess.Client || HolderKindOf(holder) != HolderOnce)
}

// checkPauseChange returns the reason why the state refuses op, or nil.
func (s *State) checkPauseChange(op *PauseSingleton) error {
	switch former := s.pauseOf(op.Key); {
	case op.Paused && former == nil && s.pauses.Len() >= maxPausedSingletons:
		return Errorf(CodeOverloaded, "the limit of %d paused singletons has been reached; resume some", maxPausedSingletons)
	case !op.Paused && op.MarkedRevision != 0:
		return first(s.checkTerm(op.Term), checkMarkRevision(former, op.MarkedRevision))
	}
	return nil
}

func (s *State) pauseSingleton(op *PauseSingleton) error {
	if err := s.checkPauseChange(op); err != nil {
		return err
	}
	former := s.pauseOf(op.Key)
	if !op.Paused {
		s.resumeSingleton(op, former)
		return nil
	}
	s.pauses.Set(op.Key, s.mark("", op.Key, PauseMark, op.By, op.Reason, op.ExpiresInMs))
	if former != nil {
		return nil
	}
	s.announcePause(EventWorkloadPaused, op)
	for _, l := range slices.Collect(s.leasesOf(op.Key)) {
		if sess, live := s.sessions.Get(l.SessionID); live && l.Group == "" && s.pausedFor(op.Key, sess, l.Holder) {
			s.requestStop(l, noteOf(ByPause, op.Reason, ""))
		}
	}
	return nil
}

func (s *State) resumeSingleton(op *PauseSingleton, pause *Mark) {
	if pause != nil {
		s.pauses.Delete(op.Key)
		s.announcePause(EventWorkloadResumed, op)
		s.serveQueue(op.Key, handover{})
	}
}

// announcePause emits the event of a pause or a resume, and wakes the key's watchers and waiters.
func (s *State) announcePause(event EventType, op *PauseSingleton) {
	s.emit(Event{Type: event, Key: op.Key, Note: noteOf(op.By, op.Reason, "")})
	s.touch(topic{kind: topicLease, name: op.Key})
	if q, ok := s.queues.Get(op.Key); ok {
		for _, w := range q.waiters {
			s.touch(topic{kind: topicGrant, name: w.Key, session: w.SessionID, holder: w.Holder})
		}
	}
}

func checkPauseSingleton(op *PauseSingleton) error {
	if strings.HasPrefix(op.Key, "miw/") {
		return invalid("key", "has the reserved prefix miw/")
	}
	return first(checkKey(op.Key), checkAuthor(op.By, op.Reason), checkMark(op.Paused, op.ExpiresInMs, op.MarkedRevision, op.Term))
}

// recPause is the field number of a singleton's pause in fsmpb.Record.
const recPause = 27

func (l *loader) pause(r *fsmpb.PauseRecord) error {
	if r.Mark == nil {
		return errors.New("pause without a mark")
	}
	l.s.pauses.Set(r.Key, markOf(r.Mark))
	return l.checkOrder(recPause, r.Key)
}
