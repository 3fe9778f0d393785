package node

import (
	"time"

	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/failpoint"
)

// noHooks are those of a node that nobody reaches into.
var noHooks failpoint.Hooks

// SetTestHooks sets the seams of a configuration.
func SetTestHooks(c *Config, h TestHooks) { c.hooks = &h }

// TestClock is a clock with its own rate and offset, for tests whose nodes must
// disagree about time. It runs on Go's timers, so in a synctest bubble it follows the
// bubble's time. Its methods are Now, SetRate, Suspend, StepWall, Freeze and Thaw.
type TestClock = clock.TestClock

// NewTestClock returns a clock that starts at offset and runs at rate. A rate of 1.02
// gains two percent.
func NewTestClock(rate float64, offset time.Duration) *TestClock {
	return clock.NewTestClock(rate, offset)
}

// TestHooks lets cluster tests (packages nodetest and jepsen) control a node: its
// clock, a simulated kill, failpoints and planted bugs. Production code never sets
// them. The zero value changes nothing, except that a node with hooks starts no guard
// process.
type TestHooks = failpoint.Hooks

// Defects are planted bugs that a test suite must catch. They are for tests only.
type Defects = failpoint.Defects

// Failpoint names a point at which a crash must do no harm: just before or after data
// becomes durable or a response is sent. TestHooks.Step is called at each.
type Failpoint = failpoint.Name

// The failpoints. A write is durable only at the failpoint named in the past tense. A
// crash before that may leave all, part or none of it.
const (
	StepLogWrite          = failpoint.LogWrite
	StepLogSync           = failpoint.LogSync
	StepLogSynced         = failpoint.LogSynced
	StepLogBegin          = failpoint.LogBegin
	StepLogBegun          = failpoint.LogBegun
	StepLogMove           = failpoint.LogMove
	StepLogMoved          = failpoint.LogMoved
	StepLogCut            = failpoint.LogCut
	StepLogWasCut         = failpoint.LogWasCut
	StepTermSave          = failpoint.TermSave
	StepTermSaved         = failpoint.TermSaved
	StepVoteTermSave      = failpoint.VoteTermSave
	StepVoteTermSaved     = failpoint.VoteTermSaved
	StepVoteSave          = failpoint.VoteSave
	StepVoteSaved         = failpoint.VoteSaved
	StepSnapshotCreate    = failpoint.SnapshotCreate
	StepSnapshotCreated   = failpoint.SnapshotCreated
	StepSnapshotWrote     = failpoint.SnapshotWrote
	StepSnapshotClose     = failpoint.SnapshotClose
	StepSnapshotClosed    = failpoint.SnapshotClosed
	StepSnapshotRestore   = failpoint.SnapshotRestore
	StepSnapshotRestored  = failpoint.SnapshotRestored
	StepIdentityWrite     = failpoint.IdentityWrite
	StepIdentityRenamed   = failpoint.IdentityRenamed
	StepIdentityWritten   = failpoint.IdentityWritten
	StepPromiseWrite      = failpoint.PromiseWrite
	StepPromiseRenamed    = failpoint.PromiseRenamed
	StepPromiseWritten    = failpoint.PromiseWritten
	StepAddressesWrite    = failpoint.AddressesWrite
	StepAddressesRenamed  = failpoint.AddressesRenamed
	StepAddressesWritten  = failpoint.AddressesWritten
	StepVoteAnswer        = failpoint.VoteAnswer
	StepVoteAnswered      = failpoint.VoteAnswered
	StepAppendAnswer      = failpoint.AppendAnswer
	StepAppendAnswered    = failpoint.AppendAnswered
	StepRestartProof      = failpoint.RestartProof
	StepSessionOpened     = failpoint.SessionOpened
	StepCommandsPropose   = failpoint.CommandsPropose
	StepCommandsCommitted = failpoint.CommandsCommitted
	StepGrantAnswer       = failpoint.GrantAnswer
	StepReleaseAnswer     = failpoint.ReleaseAnswer
	StepCommandsAnswer    = failpoint.CommandsAnswer
	StepCommandsAnswered  = failpoint.CommandsAnswered
	StepKeepAliveAnswer   = failpoint.KeepAliveAnswer
	StepKeepAliveAnswered = failpoint.KeepAliveAnswered
	StepTermAnswer        = failpoint.TermAnswer
	StepTermAnswered      = failpoint.TermAnswered
	StepReadAnswer        = failpoint.ReadAnswer
	StepReadAnswered      = failpoint.ReadAnswered
	StepPromiseAnswer     = failpoint.PromiseAnswer
	StepPromiseAnswered   = failpoint.PromiseAnswered
)

// Steps lists all failpoints.
func Steps() []Failpoint { return failpoint.All() }

// ErrTorn, returned at StepLogSync, simulates a power failure in which half of the
// unsynced write is lost.
var ErrTorn = failpoint.ErrTorn
