package fsm

import (
	"slices"
	"sync"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// Version is the newest state version that this binary can apply. The replicated
// [Cluster.Version] determines which commands may be proposed.
const Version uint32 = 17

// The messages of the log. A Batch is one entry, a Proposal holds the commands that one boot
// of one node sent together, and a Command is one request. Field numbers are append-only.
type (
	Batch    = fsmpb.Batch
	Proposal = fsmpb.Proposal
	Command  = fsmpb.Command
	Result   = fsmpb.Result
)

// Op is the operation that a Command carries: one of the messages below.
type Op = fsmpb.Op

// The commands. Their fields and rules are described in internal/pb/fsmpb/fsm.proto.
type (
	InitCluster   = fsmpb.InitCluster
	SetVersion    = fsmpb.SetVersion
	RecordLeader  = fsmpb.RecordLeader
	RecordMember  = fsmpb.RecordMember
	ResumeGrants  = fsmpb.ResumeGrants
	BarGrants     = fsmpb.BarGrants
	RaiseTokens   = fsmpb.RaiseTokens
	OpenSession   = fsmpb.OpenSession
	CloseSession  = fsmpb.CloseSession
	ExpireSession = fsmpb.ExpireSession
	Acquire       = fsmpb.Acquire
	CancelWait    = fsmpb.CancelWait
	Release       = fsmpb.Release
	Transfer      = fsmpb.Transfer
	Revoke        = fsmpb.Revoke
	FreeRevoked   = fsmpb.FreeRevoked
	LiftBar       = fsmpb.LiftBar
	RecordHold    = fsmpb.RecordHold
	MarkInstance  = fsmpb.MarkInstance

	PutCatalog    = fsmpb.PutCatalog
	PatchCatalog  = fsmpb.PatchCatalog
	PutGroup      = fsmpb.PutGroup
	JoinGroup     = fsmpb.JoinGroup
	LeaveGroup    = fsmpb.LeaveGroup
	PlanGroup     = fsmpb.PlanGroup
	MoveWorkload  = fsmpb.MoveWorkload
	SetPin        = fsmpb.SetPin
	SetPause      = fsmpb.SetPause
	Prepared      = fsmpb.Prepared
	ForgetFailure = fsmpb.ForgetFailure
	RecordJob     = fsmpb.RecordJob
	RecordOverlap = fsmpb.RecordOverlap
	RecordStuck   = fsmpb.RecordStuck
	RecordSleep   = fsmpb.RecordSleep
	RecordRuns    = fsmpb.RecordRuns
	DeleteGroup   = fsmpb.DeleteGroup
	ReportLoads   = fsmpb.ReportLoads
	ForgetLoads   = fsmpb.ForgetLoads

	ResumeSuspects = fsmpb.ResumeSuspects

	CreateWorker  = fsmpb.CreateWorker
	StartWorker   = fsmpb.StartWorker
	StopWorker    = fsmpb.StopWorker
	ReloadWorker  = fsmpb.ReloadWorker
	DeleteWorker  = fsmpb.DeleteWorker
	SetWorkerTags = fsmpb.SetWorkerTags
	BeginLoad     = fsmpb.BeginLoad
	FinishLoad    = fsmpb.FinishLoad
	FinishRun     = fsmpb.FinishRun

	DefineSchedule  = fsmpb.DefineSchedule
	ClaimSchedule   = fsmpb.ClaimSchedule
	TriggerSchedule = fsmpb.TriggerSchedule
	DeleteSchedule  = fsmpb.DeleteSchedule

	PutCheckpoint    = fsmpb.PutCheckpoint
	DeleteCheckpoint = fsmpb.DeleteCheckpoint

	PauseSingleton = fsmpb.PauseSingleton
)

// Messages nested in the group commands.
type (
	WorkloadSpec  = fsmpb.WorkloadSpec
	GroupSettings = fsmpb.GroupSettings
	Assignment    = fsmpb.Assignment
	LoadReport    = fsmpb.LoadReport
)

// JobFailure describes a failed run of a job, in [RecordJob] and in [JobRun]. It
// requires state version 6: leave it out of a command while [Needs] exceeds the
// cluster's version.
type JobFailure = fsmpb.JobFailure

// Values of the enumerations in commands.
const (
	MemberAdded    = fsmpb.MemberChange_MEMBER_CHANGE_ADDED
	MemberPromoted = fsmpb.MemberChange_MEMBER_CHANGE_PROMOTED
	MemberDemoted  = fsmpb.MemberChange_MEMBER_CHANGE_DEMOTED
	MemberRemoved  = fsmpb.MemberChange_MEMBER_CHANGE_REMOVED

	MarkDrain    = fsmpb.Mark_MARK_DRAIN
	MarkUndrain  = fsmpb.Mark_MARK_UNDRAIN
	MarkCordon   = fsmpb.Mark_MARK_CORDON
	MarkUncordon = fsmpb.Mark_MARK_UNCORDON

	CloseClosed  = fsmpb.EndReason_END_REASON_CLOSED
	CloseCrashed = fsmpb.EndReason_END_REASON_CRASHED
)

// opOneof describes the field Command.op, which has one case for each Op. It decodes the
// descriptors of all messages, which a process without a node does not need.
var opOneof = sync.OnceValue(func() protoreflect.OneofDescriptor {
	return (&Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op")
})

// opFields maps the name of each Op to its case in opOneof.
var opFields = sync.OnceValue(func() map[protoreflect.FullName]protoreflect.FieldDescriptor {
	fields := map[protoreflect.FullName]protoreflect.FieldDescriptor{}
	for i := range opOneof().Fields().Len() {
		field := opOneof().Fields().Get(i)
		fields[field.Message().FullName()] = field
	}
	return fields
})

// NewCommand wraps op in a Command. The caller sets the sequence number and the idempotency
// key. A nil op yields an invalid command.
func NewCommand(op Op) *Command {
	switch op := op.(type) { // the frequent commands avoid reflection
	case *Acquire:
		return &Command{Op: &fsmpb.Command_Acquire{Acquire: op}}
	case *CancelWait:
		return &Command{Op: &fsmpb.Command_CancelWait{CancelWait: op}}
	case *Release:
		return &Command{Op: &fsmpb.Command_Release{Release: op}}
	case nil:
		return &Command{}
	}
	c, m := &Command{}, op.ProtoReflect()
	c.ProtoReflect().Set(opFields()[m.Descriptor().FullName()], protoreflect.ValueOfMessage(m))
	return c
}

// OpOf returns the operation of c, or nil if it has none.
func OpOf(c *Command) Op {
	switch op := c.GetOp().(type) { // the frequent commands avoid reflection
	case *fsmpb.Command_Acquire:
		return op.Acquire
	case *fsmpb.Command_CancelWait:
		return op.CancelWait
	case *fsmpb.Command_Release:
		return op.Release
	case nil:
		return nil
	}
	m := c.ProtoReflect()
	return m.Get(m.WhichOneof(opOneof())).Message().Interface().(Op)
}

// CommandNeeds is like [Needs] but also covers the fields of c itself.
func CommandNeeds(c *Command) uint32 {
	if c.GetClientRole() {
		return max(stateversion.Budget, Needs(OpOf(c)))
	}
	return Needs(OpOf(c))
}

// Needs returns the lowest state version at which op may be proposed. It depends on the type
// of op and on which fields are set.
func Needs(op Op) uint32 {
	switch op := op.(type) {
	case *Acquire:
		if op.Limit != 0 {
			return stateversion.Slots
		}
		if op.MinHoldMs != 0 {
			return stateversion.MinHold
		}
		return 1
	case *PutCheckpoint:
		if op.GetDelete() {
			return stateversion.FencedDelete
		}
		return stateversion.Checkpoints
	case *DeleteCheckpoint:
		return stateversion.Checkpoints
	case *PauseSingleton:
		return stateversion.SingletonPause
	case *ReportLoads:
		if slices.ContainsFunc(op.GetLoads(), (*LoadReport).GetUnknown) {
			return stateversion.LoadExpiry
		}
		return stateversion.Loads
	case *ForgetLoads:
		return stateversion.Loads
	case *ResumeSuspects:
		return stateversion.CrashHolds
	case *PatchCatalog:
		return stateversion.CatalogPatches
	case *RecordHold:
		return stateversion.MinHold
	case *Release:
		if op.SessionLost {
			return stateversion.ShortGrants
		}
		if op.Failure != "" {
			return stateversion.Groups
		}
		return 1
	case *JoinGroup:
		if len(op.Runtimes) > 0 {
			return stateversion.Workers
		}
		return stateversion.Groups
	case *OpenSession:
		if op.PanickedKey != "" {
			return stateversion.CrashEvidence
		}
		if len(op.Marks) > 0 {
			return stateversion.SessionMarks
		}
		return 1
	case *InitCluster:
		if op.TokenFloor != 0 {
			return stateversion.Membership
		}
		return 1
	case *RecordJob:
		if op.Interrupted {
			return stateversion.InterruptedRuns
		}
		if op.RetryAfterMs != 0 {
			return stateversion.ScheduleRetries
		}
		if op.Failure != nil {
			return stateversion.JobFailure
		}
		return stateversion.Groups
	case *CreateWorker:
		if op.StallTimeoutMs != 0 {
			return stateversion.Stall
		}
		return stateversion.Workers
	case *ReloadWorker:
		if op.GetSettings() != nil {
			return stateversion.WorkerSettings
		}
		return stateversion.Workers
	case *RecordRuns:
		return stateversion.RunTimes
	case *TriggerSchedule:
		if op.GetDue() != 0 {
			return stateversion.ScheduleRetries
		}
		return stateversion.Schedules
	case *DefineSchedule, *ClaimSchedule, *DeleteSchedule:
		return stateversion.Schedules
	case *ResumeGrants:
		return stateversion.Membership
	case *BarGrants, *RaiseTokens:
		return stateversion.Rivals
	case *SetVersion, *RecordLeader, *RecordMember,
		*CloseSession, *ExpireSession,
		*CancelWait, *Transfer, *Revoke, *FreeRevoked, *LiftBar,
		*MarkInstance:
		return 1
	case *PutCatalog, *PutGroup, *LeaveGroup, *PlanGroup, *MoveWorkload, *SetPin, *SetPause, *Prepared, *ForgetFailure, *RecordOverlap, *RecordStuck:
		return stateversion.Groups
	case *DeleteGroup, *RecordSleep,
		*StartWorker, *StopWorker, *DeleteWorker, *SetWorkerTags, *BeginLoad, *FinishLoad, *FinishRun:
		return stateversion.Workers
	}
	return Version + 1
}
