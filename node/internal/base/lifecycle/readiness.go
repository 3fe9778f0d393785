package lifecycle

import (
	"cmp"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// ErrSettling is why a member is not ready while it waits for voter changes.
var ErrSettling = fsm.Errorf(fsm.CodeNotReady, "joined, and waiting for the leader to update the voters")

// Facts is what readiness depends on.
type Facts struct {
	Member      error     // why the node is not ready as a member of its cluster
	MemberUntil time.Time // when Member was last nil
	Held        error     // why the application is not ready
	Locks       error     // why the application's locks will be refused; set by the caller
	Announced   bool      // the channel of Ready is closed
	SettlingFor string    // see SetSettlingFor
}

// Readiness returns why a node is not ready, or nil.
func Readiness(f Facts) error {
	err := cmp.Or(f.Member, f.Held, f.Locks)
	switch {
	case err == nil && !f.Announced:
		return fsm.Errorf(fsm.CodeClosing, "the node began to stop before it was ready")
	case err == ErrSettling && f.SettlingFor != "": //nolint:errorlint // errors.Is compares only the codes
		return fsm.Errorf(fsm.CodeNotReady, "joined, and waiting for %s", f.SettlingFor)
	}
	return err
}

// Facts returns the current facts.
func (s *State) Facts() Facts {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Facts{Member: s.unready, MemberUntil: s.readyUntil, Held: s.held, Announced: syncutil.IsClosed(s.announced), SettlingFor: s.settlingFor}
}

// SetMemberErr records why the node is not ready as a member, and reports whether it is ready
// for the first time. A stopped node stays unready.
func (s *State) SetMemberErr(err error) (first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.phase == Stopped {
		return false
	}
	s.setUnready(err)
	if first = err == nil && !syncutil.IsClosed(s.caughtUp); first {
		close(s.caughtUp)
		s.announce()
	}
	return first
}

func (s *State) setUnready(err error) {
	if s.unready == nil {
		s.readyUntil = time.Now()
	}
	s.unready = err
}

// CaughtUp returns a channel that is closed when the node is first ready as a member.
func (s *State) CaughtUp() <-chan struct{} { return s.caughtUp }

// Ready returns a channel that is closed once the node has caught up and nothing holds it.
func (s *State) Ready() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.announced
}

// announce closes the channel of Ready if that is due. A node that is stopping does not become
// ready, because it cannot stand in for the next replica of a deploy.
func (s *State) announce() {
	if s.held == nil && syncutil.IsClosed(s.caughtUp) && s.phase < Leaving && !syncutil.IsClosed(s.announced) {
		close(s.announced)
	}
}

// SetSettlingFor records what the node waits for beyond the usual time of ErrSettling, or "".
func (s *State) SetSettlingFor(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.settlingFor = what
}

// Hold keeps the node unready for the Once work with the given keys. A nil reason means that the
// work is done. It signals OnceDone, and the hold lasts until Release.
func (s *State) Hold(reason error, onceKeys []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held, s.onceKeys = cmp.Or(reason, ErrSettling), onceKeys
	if reason == nil {
		syncutil.Notify(s.onceDone)
	} else if syncutil.IsClosed(s.announced) { // miwtest starts the node first
		s.announced = make(chan struct{})
	}
}

// OnceDone returns the channel that Hold signals.
func (s *State) OnceDone() <-chan struct{} { return s.onceDone }

// Release ends the hold, unless more Once work is awaited.
func (s *State) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.onceKeys) == 0 {
		s.held = nil
		s.announce()
	}
}

// AwaitedOnces returns the keys of the Once work that holds up readiness. Some may be done already.
func (s *State) AwaitedOnces() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.onceKeys
}
