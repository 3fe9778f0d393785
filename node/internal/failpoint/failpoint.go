package failpoint

import (
	"errors"
	"slices"
)

// Name is a place in the work of a node before or after which a crash must do no
// harm: where something becomes durable, and where something is answered that a
// promise hangs on. Seams.Failpoint is told of each.
type Name string

// The steps. What is written is durable only at the step that is in the past
// tense; before that a crash may leave all, half or nothing of it.
const (
	LogWrite  Name = "log write" // of entries, to the journal
	LogSync   Name = "log sync"  // they are written but not synced
	LogSynced Name = "log synced"
	LogBegin  Name = "log begin" // of the journal's next epoch, which forgets what is in it
	LogBegun  Name = "log begun"
	LogMove   Name = "log move" // of entries from the journal to bolt
	LogMoved  Name = "log moved"
	LogCut    Name = "log cut" // behind a snapshot, or of what another leader overwrites
	LogWasCut Name = "log was cut"

	TermSave      Name = "term save"
	TermSaved     Name = "term saved"
	VoteTermSave  Name = "vote term save"
	VoteTermSaved Name = "vote term saved"
	VoteSave      Name = "vote save"
	VoteSaved     Name = "vote saved"

	SnapshotCreate   Name = "snapshot create"
	SnapshotCreated  Name = "snapshot created"
	SnapshotWrote    Name = "snapshot wrote" // a part of it
	SnapshotClose    Name = "snapshot close" // syncs it and gives it its name
	SnapshotClosed   Name = "snapshot closed"
	SnapshotRestore  Name = "snapshot restore" // an error is the reader's
	SnapshotRestored Name = "snapshot restored"

	IdentityWrite    Name = "identity write"
	IdentityRenamed  Name = "identity renamed"
	IdentityWritten  Name = "identity written"
	PromiseWrite     Name = "promise write"
	PromiseRenamed   Name = "promise renamed"
	PromiseWritten   Name = "promise written"
	AddressesWrite   Name = "addresses write"
	AddressesRenamed Name = "addresses renamed"
	AddressesWritten Name = "addresses written"

	// Of raft's calls, at the end that answers. What is answered to is on its way
	// to the peer when the step after it is told of.
	VoteAnswer     Name = "vote answer"
	VoteAnswered   Name = "vote answered"
	AppendAnswer   Name = "append answer"
	AppendAnswered Name = "append answered"

	RestartProof  Name = "restart proof"  // made; the session is opened next
	SessionOpened Name = "session opened" // the node's own

	CommandsPropose   Name = "commands propose" // by the leader, to raft
	CommandsCommitted Name = "commands committed"
	GrantAnswer       Name = "grant answer" // to who asked this node
	ReleaseAnswer     Name = "release answer"

	CommandsAnswer    Name = "commands answer" // by the leader, to the node that sent them
	CommandsAnswered  Name = "commands answered"
	KeepAliveAnswer   Name = "keep-alive answer"
	KeepAliveAnswered Name = "keep-alive answered"
	TermAnswer        Name = "term answer" // a part of the proof of leadership
	TermAnswered      Name = "term answered"
	ReadAnswer        Name = "read answer"
	ReadAnswered      Name = "read answered"
	PromiseAnswer     Name = "promise answer"
	PromiseAnswered   Name = "promise answered"
)

var allNames = []Name{
	LogWrite, LogSync, LogSynced, LogBegin, LogBegun, LogMove, LogMoved, LogCut, LogWasCut,
	TermSave, TermSaved, VoteTermSave, VoteTermSaved, VoteSave, VoteSaved,
	SnapshotCreate, SnapshotCreated, SnapshotWrote, SnapshotClose, SnapshotClosed, SnapshotRestore, SnapshotRestored,
	IdentityWrite, IdentityRenamed, IdentityWritten, PromiseWrite, PromiseRenamed, PromiseWritten,
	AddressesWrite, AddressesRenamed, AddressesWritten,
	VoteAnswer, VoteAnswered, AppendAnswer, AppendAnswered,
	RestartProof, SessionOpened,
	CommandsPropose, CommandsCommitted, GrantAnswer, ReleaseAnswer,
	CommandsAnswer, CommandsAnswered, KeepAliveAnswer, KeepAliveAnswered, TermAnswer, TermAnswered,
	ReadAnswer, ReadAnswered, PromiseAnswer, PromiseAnswered,
}

// All lists all steps.
func All() []Name { return slices.Clone(allNames) }

// ErrTorn, returned at StepLogSync, is a loss of power: half of what was written
// and not synced is lost.
var ErrTorn = errors.New("torn write")

// Hit tells of a step. An error says that it is not taken. Nil seams are none.
func Hit(h *Hooks, name Name) error {
	if h == nil || h.Step == nil || name == "" {
		return nil
	}
	return h.Step(name)
}

// Around tells of the steps before and after do.
func Around(h *Hooks, before, after Name, do func() error) error {
	if err := Hit(h, before); err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	return Hit(h, after)
}
