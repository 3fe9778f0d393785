package node

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery/generation"
	"github.com/miwnode/miwnode/node/internal/recovery/rivals"
	"github.com/miwnode/miwnode/transport"
)

// codeLeaderWaits is the code with which a waiting leader refuses a read index. The message is its
// reason. Followers of every release ask for one until the leader serves, and retry after this code.
const codeLeaderWaits = fsm.CodeWrongState

// leaderWait knows why the leader, which may be this node, deliberately does not serve yet.
type leaderWait struct {
	core       *core.Core
	generation *generation.Tracker
	rivals     *rivals.Monitor

	own   atomic.Pointer[string] // nil unless this node waits
	heard atomic.Pointer[heardWait]
}

// heardWait is the reason that the leader of a term has given.
type heardWait struct {
	term uint64
	why  string
}

// begin records a wait of this leader. why applies while no component has a more specific reason.
func (w *leaderWait) begin(why string) (end func()) {
	w.own.Store(new("this leader does not serve yet, because " + why))
	return func() { w.own.Store(nil) }
}

// obstacle returns what the components of this node wait for, or "".
func (w *leaderWait) obstacle() string {
	if why := w.generation.Warnings(); why != nil {
		return why[0]
	}
	if w.rivals.Holding() || w.rivals.Unresolved() != nil {
		return "waiting for another cluster to stop: " + strings.Join(w.rivals.Warnings(), "; ")
	}
	return ""
}

// reason returns why the leader waits, or "" if it is not known to.
func (w *leaderWait) reason() string {
	if w.core.StopErr() != nil {
		return ""
	}
	if own := w.own.Load(); own != nil {
		return cmp.Or(w.obstacle(), *own)
	}
	if h, leader := w.heard.Load(), w.core.Raft.Leader(); h != nil && leader != "" && h.term == w.core.Raft.Term() {
		return "leader " + leader + " reports: " + h.why
	}
	return ""
}

// withReason wraps a method that needs a serving leader, so that a waiting one refuses it with its reason.
func (w *leaderWait) withReason(code fsm.Code, h handler) handler {
	return func(ctx context.Context, peer transport.Identity, body []byte) (proto.Message, error) {
		reply, err := h(ctx, peer, body)
		if own := w.own.Load(); own != nil && (errors.Is(err, fsm.ErrNotReady) || errors.Is(err, fsm.ErrNoQuorum)) {
			return nil, fsm.Errorf(code, "%s", cmp.Or(w.obstacle(), *own))
		}
		return reply, err
	}
}

// hear records the result of a request for a read index that was sent in term.
func (w *leaderWait) hear(term uint64, err error) {
	if err != nil && fsm.CodeOf(err) == codeLeaderWaits {
		w.heard.Store(&heardWait{term, errdetail.Message(err)})
	} else {
		w.heard.Store(nil)
	}
}

// explain puts the leader's reason into the error of a call that has timed out because of the wait.
func (w *leaderWait) explain(err error) error {
	e, ok := errors.AsType[*fsm.Error](err)
	if !ok {
		return err
	}
	switch why := w.reason(); {
	case why != "" && e.Code == fsm.CodeNoQuorum:
		return leaderWaitError{fsm.Errorf(fsm.CodeNotReady, "%s", why), err}
	case why != "" && e.Code == fsm.CodeUncertain: // the leader holds a command until it serves
		explained := *e
		explained.Message += "; " + why
		return leaderWaitError{&explained, err}
	}
	return err
}

// leaderWaitError also matches the error that it replaces, which says whether anything was applied.
type leaderWaitError struct {
	error
	replaced error
}

func (e leaderWaitError) Unwrap() []error { return []error{e.error, e.replaced} }
