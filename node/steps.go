package node

import (
	"errors"
	"slices"
)

// Failpoint is a place in the work of a node before or after which a crash must do no
// harm: where something becomes durable, and where something is answered that a
// promise hangs on. Seams.Failpoint is told of each.
type Failpoint string

// The steps. What is written is durable only at the step that is in the past
// tense; before that a crash may leave all, half or nothing of it.
const (
	StepLogWrite  Failpoint = "log write" // of entries, to the journal
	StepLogSync   Failpoint = "log sync"  // they are written but not synced
	StepLogSynced Failpoint = "log synced"
	StepLogBegin  Failpoint = "log begin" // of the journal's next epoch, which forgets what is in it
	StepLogBegun  Failpoint = "log begun"
	StepLogMove   Failpoint = "log move" // of entries from the journal to bolt
	StepLogMoved  Failpoint = "log moved"
	StepLogCut    Failpoint = "log cut" // behind a snapshot, or of what another leader overwrites
	StepLogWasCut Failpoint = "log was cut"

	StepTermSave      Failpoint = "term save"
	StepTermSaved     Failpoint = "term saved"
	StepVoteTermSave  Failpoint = "vote term save"
	StepVoteTermSaved Failpoint = "vote term saved"
	StepVoteSave      Failpoint = "vote save"
	StepVoteSaved     Failpoint = "vote saved"

	StepSnapshotCreate   Failpoint = "snapshot create"
	StepSnapshotCreated  Failpoint = "snapshot created"
	StepSnapshotWrote    Failpoint = "snapshot wrote" // a part of it
	StepSnapshotClose    Failpoint = "snapshot close" // syncs it and gives it its name
	StepSnapshotClosed   Failpoint = "snapshot closed"
	StepSnapshotRestore  Failpoint = "snapshot restore" // an error is the reader's
	StepSnapshotRestored Failpoint = "snapshot restored"

	StepIdentityWrite    Failpoint = "identity write"
	StepIdentityRenamed  Failpoint = "identity renamed"
	StepIdentityWritten  Failpoint = "identity written"
	StepPromiseWrite     Failpoint = "promise write"
	StepPromiseRenamed   Failpoint = "promise renamed"
	StepPromiseWritten   Failpoint = "promise written"
	StepAddressesWrite   Failpoint = "addresses write"
	StepAddressesRenamed Failpoint = "addresses renamed"
	StepAddressesWritten Failpoint = "addresses written"

	// Of raft's calls, at the end that answers. What is answered to is on its way
	// to the peer when the step after it is told of.
	StepVoteAnswer     Failpoint = "vote answer"
	StepVoteAnswered   Failpoint = "vote answered"
	StepAppendAnswer   Failpoint = "append answer"
	StepAppendAnswered Failpoint = "append answered"

	StepRestartProof  Failpoint = "restart proof"  // made; the session is opened next
	StepSessionOpened Failpoint = "session opened" // the node's own

	StepCommandsPropose   Failpoint = "commands propose" // by the leader, to raft
	StepCommandsCommitted Failpoint = "commands committed"
	StepGrantAnswer       Failpoint = "grant answer" // to who asked this node
	StepReleaseAnswer     Failpoint = "release answer"

	StepCommandsAnswer    Failpoint = "commands answer" // by the leader, to the node that sent them
	StepCommandsAnswered  Failpoint = "commands answered"
	StepKeepAliveAnswer   Failpoint = "keep-alive answer"
	StepKeepAliveAnswered Failpoint = "keep-alive answered"
	StepTermAnswer        Failpoint = "term answer" // a part of the proof of leadership
	StepTermAnswered      Failpoint = "term answered"
	StepReadAnswer        Failpoint = "read answer"
	StepReadAnswered      Failpoint = "read answered"
	StepPromiseAnswer     Failpoint = "promise answer"
	StepPromiseAnswered   Failpoint = "promise answered"
)

var allSteps = []Failpoint{
	StepLogWrite, StepLogSync, StepLogSynced, StepLogBegin, StepLogBegun, StepLogMove, StepLogMoved, StepLogCut, StepLogWasCut,
	StepTermSave, StepTermSaved, StepVoteTermSave, StepVoteTermSaved, StepVoteSave, StepVoteSaved,
	StepSnapshotCreate, StepSnapshotCreated, StepSnapshotWrote, StepSnapshotClose, StepSnapshotClosed, StepSnapshotRestore, StepSnapshotRestored,
	StepIdentityWrite, StepIdentityRenamed, StepIdentityWritten, StepPromiseWrite, StepPromiseRenamed, StepPromiseWritten,
	StepAddressesWrite, StepAddressesRenamed, StepAddressesWritten,
	StepVoteAnswer, StepVoteAnswered, StepAppendAnswer, StepAppendAnswered,
	StepRestartProof, StepSessionOpened,
	StepCommandsPropose, StepCommandsCommitted, StepGrantAnswer, StepReleaseAnswer,
	StepCommandsAnswer, StepCommandsAnswered, StepKeepAliveAnswer, StepKeepAliveAnswered, StepTermAnswer, StepTermAnswered,
	StepReadAnswer, StepReadAnswered, StepPromiseAnswer, StepPromiseAnswered,
}

// Steps lists all steps.
func Steps() []Failpoint { return slices.Clone(allSteps) }

// ErrTorn, returned at StepLogSync, is a loss of power: half of what was written
// and not synced is lost.
var ErrTorn = errors.New("half of it was written")

// hit tells of a step. An error says that it is not taken. Nil seams are none.
func hit(s *TestHooks, name Failpoint) error {
	if s == nil || s.Step == nil || name == "" {
		return nil
	}
	return s.Step(name)
}

// around tells of the steps before and after do.
func around(s *TestHooks, before, after Failpoint, do func() error) error {
	if err := hit(s, before); err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	return hit(s, after)
}
