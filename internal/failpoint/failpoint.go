package failpoint

import (
	"errors"
	"slices"
)

// Name identifies a failpoint: a place where a crash must do no harm. Failpoints surround the
// steps that make data durable and the responses that a guarantee depends on. Hooks.Step is
// called at each.
type Name string

// The failpoints. Their string values are frozen. Data is durable only at the failpoint named
// in the past tense; an earlier crash may leave all, part or none of it.
const (
	LogWrite  Name = "log write" // of entries, to the write-ahead log
	LogSync   Name = "log sync"  // entries are written but not synced
	LogSynced Name = "log synced"
	LogBegin  Name = "log begin" // of the write-ahead log's next epoch, which discards its contents
	LogBegun  Name = "log begun"
	LogMove   Name = "log move" // of entries, from the write-ahead log to bolt
	LogMoved  Name = "log moved"
	LogCut    Name = "log cut" // of entries covered by a snapshot or overwritten by another leader
	LogWasCut Name = "log was cut"

	TermSave      Name = "term save"
	TermSaved     Name = "term saved"
	VoteTermSave  Name = "vote term save"
	VoteTermSaved Name = "vote term saved"
	VoteSave      Name = "vote save"
	VoteSaved     Name = "vote saved"

	SnapshotCreate   Name = "snapshot create"
	SnapshotCreated  Name = "snapshot created"
	SnapshotWrote    Name = "snapshot wrote" // part of the snapshot
	SnapshotClose    Name = "snapshot close" // syncs and renames it
	SnapshotClosed   Name = "snapshot closed"
	SnapshotRestore  Name = "snapshot restore" // an error is returned as a read error
	SnapshotRestored Name = "snapshot restored"

	IdentityWrite     Name = "identity write"
	IdentityRenamed   Name = "identity renamed"
	IdentityWritten   Name = "identity written"
	CommitmentWrite   Name = "promise write"
	CommitmentRenamed Name = "promise renamed"
	CommitmentWritten Name = "promise written"
	AddressesWrite    Name = "addresses write"
	AddressesRenamed  Name = "addresses renamed"
	AddressesWritten  Name = "addresses written"

	// Raft RPCs, on the responding side. At the "answered" failpoint, the response is on its
	// way to the peer.
	VoteAnswer     Name = "vote answer"
	VoteAnswered   Name = "vote answered"
	AppendAnswer   Name = "append answer"
	AppendAnswered Name = "append answered"

	RestartProof  Name = "restart proof"  // the proof is complete; the session is opened next
	SessionOpened Name = "session opened" // the node's own

	CommandsPropose   Name = "commands propose" // by the leader, to raft
	CommandsCommitted Name = "commands committed"
	GrantAnswer       Name = "grant answer" // to the caller on this node
	ReleaseAnswer     Name = "release answer"

	CommandsAnswer     Name = "commands answer" // by the leader, to the node that sent them
	CommandsAnswered   Name = "commands answered"
	KeepAliveAnswer    Name = "keep-alive answer"
	KeepAliveAnswered  Name = "keep-alive answered"
	TermAnswer         Name = "term answer" // part of the leader's quorum check
	TermAnswered       Name = "term answered"
	ReadAnswer         Name = "read answer"
	ReadAnswered       Name = "read answered"
	CommitmentAnswer   Name = "promise answer"
	CommitmentAnswered Name = "promise answered"
)

var allNames = []Name{
	LogWrite, LogSync, LogSynced, LogBegin, LogBegun, LogMove, LogMoved, LogCut, LogWasCut,
	TermSave, TermSaved, VoteTermSave, VoteTermSaved, VoteSave, VoteSaved,
	SnapshotCreate, SnapshotCreated, SnapshotWrote, SnapshotClose, SnapshotClosed, SnapshotRestore, SnapshotRestored,
	IdentityWrite, IdentityRenamed, IdentityWritten, CommitmentWrite, CommitmentRenamed, CommitmentWritten,
	AddressesWrite, AddressesRenamed, AddressesWritten,
	VoteAnswer, VoteAnswered, AppendAnswer, AppendAnswered,
	RestartProof, SessionOpened,
	CommandsPropose, CommandsCommitted, GrantAnswer, ReleaseAnswer,
	CommandsAnswer, CommandsAnswered, KeepAliveAnswer, KeepAliveAnswered, TermAnswer, TermAnswered,
	ReadAnswer, ReadAnswered, CommitmentAnswer, CommitmentAnswered,
}

// All returns all failpoints.
func All() []Name { return slices.Clone(allNames) }

// ErrTorn, returned at LogSync, simulates a power loss: half of the unsynced data is lost.
var ErrTorn = errors.New("torn write")

// Hit calls h.Step for the failpoint. An error means that the step must not be taken. h may be
// nil.
func Hit(h *Hooks, name Name) error {
	if h == nil || h.Step == nil || name == "" {
		return nil
	}
	return h.Step(name)
}

// Around hits before, calls do, and hits after. It stops at the first error.
func Around(h *Hooks, before, after Name, do func() error) error {
	if err := Hit(h, before); err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	return Hit(h, after)
}
