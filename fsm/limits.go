package fsm

import (
	"fmt"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// Limits are checked before a command is proposed and again when it is applied. The field
// limits keep every command far below MaxCommandBytes. From state version 10, the records of the
// API role client are counted separately, and nodes may exceed the limit of a table by a tenth.
const (
	MaxKeyBytes            = 512
	MaxHolderBytes         = 512
	MaxNameBytes           = 256
	MaxIDBytes             = 256 // session, instance, node and cluster IDs; also nonces and zones
	maxByBytes             = 128
	MaxReasonBytes         = 512
	MaxLabels              = 64
	MaxLabelKeyBytes       = 128
	MaxLabelValueBytes     = 1024
	maxIdempotencyKeyBytes = 256

	MaxCommandBytes = 1 << 20
	MaxBatchBytes   = 4 << 20

	MaxLeases          = 1_000_000 // barred keys included
	maxWaiters         = 1_000_000 // in all queues
	maxWaitersPerKey   = 10_000    // a queue is scanned linearly
	MaxSessions        = 100_000
	MaxIdempotencyKeys = 10_000
	maxResults         = 65_536 // cached results per boot, above its low-water mark
	maxRetiredClients  = 1_024  // client records of removed nodes, below state version 5
	maxNonMembers      = 128    // client records of non-members without a session
	maxRivals          = 16     // remembered rival clusters

	MinSessionTTL        = 2 * time.Second
	DefaultMaxSessionTTL = 60 * time.Second
	maxMaxSessionTTL     = time.Hour
	maxGrantBar          = time.Hour
	maxLockDelay         = time.Hour
	MaxMinHold           = 31 * 24 * time.Hour // in milliseconds it fits 32 bits
	maxMarkExpiry        = 366 * 24 * time.Hour

	// IdempotencyWindow is how long the result for an idempotency key is kept.
	IdempotencyWindow = 10 * time.Minute

	EventRingSize  = 65_536
	LedgerRingSize = 65_536
)

// Check validates op for a cluster at the given state version: its shape, the limits of its
// fields and the version it needs. Apply repeats the check. Check returns an [Error] with
// CodeInvalidArgument that names the field, or with CodeWrongState if the version is too low.
func Check(op Op, version uint32) error {
	if need := Needs(op); need > version {
		if feature := featureOf(op); feature != "" {
			return Errorf(CodeWrongState, "%s needs state version %d, but the cluster is at %d: upgrade every node first", feature, need, version)
		}
		return Errorf(CodeWrongState, "the cluster is at state version %d, but the command needs %d: upgrade every node first", version, need)
	}
	if version >= stateversion.Workers {
		if err := checkReserved(op); err != nil {
			return err
		}
	}
	return checkOp(op)
}

// featureOf names what a user has asked for with op, if an older cluster can refuse it.
func featureOf(op Op) string {
	switch op := op.(type) {
	case *PutCheckpoint, *DeleteCheckpoint:
		if Needs(op) == stateversion.FencedDelete {
			return "deleting a checkpoint under its lease"
		}
		return "a checkpoint"
	case *PauseSingleton:
		return "pausing a singleton"
	case *Acquire:
		if op.Limit != 0 {
			return "a limit"
		}
		if op.MinHoldMs != 0 {
			return "a minimum hold"
		}
	}
	return ""
}

// CheckCommand is like [Check] but also validates the idempotency key.
func CheckCommand(c *Command, version uint32) error { return checkCommand(c, OpOf(c), version) }

func checkCommand(c *Command, op Op, version uint32) error {
	if op == nil {
		return invalid("op", "is missing")
	}
	if c.ClientRole && version < stateversion.Budget {
		return invalid("client_role", "needs state version %d", stateversion.Budget)
	}
	if c.GetIdempotencyKey() != "" || len(c.GetIdempotencyHash()) != 0 {
		if err := checkText("idempotency_key", c.IdempotencyKey, 1, maxIdempotencyKeyBytes); err != nil {
			return err
		}
		if len(c.IdempotencyHash) != 32 {
			return invalid("idempotency_hash", "has %d bytes, must have 32", len(c.IdempotencyHash))
		}
	}
	return Check(op, version)
}

func checkOp(op Op) error {
	switch op := op.(type) {
	case *Acquire:
		return first(checkKey(op.Key), checkID("session_id", op.SessionId), checkHolder(op.Holder),
			checkDuration("lock_delay", op.LockDelayMs, 0, maxLockDelay), checkDuration("min_hold", op.MinHoldMs, 0, MaxMinHold), checkLimit(op))
	case *PutCheckpoint:
		return checkPutCheckpoint(op)
	case *PauseSingleton:
		return checkPauseSingleton(op)
	case *DeleteCheckpoint:
		return checkKey(op.Key)
	case *Release:
		return first(checkKey(op.Key), checkID("session_id", op.SessionId), checkNonZero("token", op.Token), checkText("failure", op.Failure, 0, MaxFailureBytes))
	case *CancelWait:
		return first(checkKey(op.Key), checkID("session_id", op.SessionId), checkHolder(op.Holder))
	case *Transfer:
		return first(checkKey(op.Key), checkNonZero("token", op.Token), checkID("to_instance", op.ToInstance), checkAuthor(op.By, op.Reason))
	case *Revoke:
		return first(checkKey(op.Key), checkNonZero("token", op.Token), checkAuthor(op.By, op.Reason))
	case *FreeRevoked:
		return first(checkKey(op.Key), checkNonZero("token", op.Token), checkNonZero("term", op.Term))
	case *LiftBar:
		return first(checkKey(op.Key), checkNonZero("token", op.Token), checkNonZero("term", op.Term))
	case *RecordHold:
		return first(checkKey(op.Key), checkNonZero("token", op.Token), checkDuration("left", op.LeftMs, 0, MaxMinHold), checkNonZero("term", op.Term))
	case *OpenSession:
		return checkOpenSession(op)
	case *CloseSession:
		if op.Reason != CloseClosed && op.Reason != CloseCrashed {
			return invalid("reason", "must be closed or crashed")
		}
		return checkID("session_id", op.SessionId)
	case *ExpireSession:
		return first(checkID("session_id", op.SessionId), checkNonZero("term", op.Term))
	case *MarkInstance:
		return checkMarkInstance(op)
	case *InitCluster:
		if op.Version == 0 || op.Version > Version {
			return invalid("version", "is %d, must be 1 to %d", op.Version, Version)
		}
		if op.MaxSessionTtlMs != 0 {
			if err := checkDuration("max_session_ttl", op.MaxSessionTtlMs, MinSessionTTL, maxMaxSessionTTL); err != nil {
				return err
			}
		}
		if need := Needs(op); need > op.Version {
			return invalid("token_floor", "needs state version %d", need)
		}
		return first(checkID("cluster_id", op.ClusterId), checkTokenFloor(op.TokenFloor))
	case *ResumeGrants:
		return checkNonZero("term", op.Term)
	case *BarGrants:
		return first(checkDuration("bar", op.BarMs, time.Millisecond, maxGrantBar), checkText("reason", op.Reason, 1, MaxReasonBytes))
	case *RaiseTokens:
		return first(checkTokenFloor(op.TokenFloor), checkText("rival_id", op.RivalId, 0, MaxIDBytes))
	case *SetVersion:
		if op.Version == 0 || op.Version > Version {
			return invalid("version", "is %d, must be 1 to %d", op.Version, Version)
		}
		return nil
	case *RecordLeader:
		return first(checkID("node_id", op.NodeId), checkNonZero("term", op.Term))
	case *RecordMember:
		if memberEvents[op.Change] == 0 {
			return invalid("change", "is unknown")
		}
		return first(checkID("node_id", op.NodeId), checkAuthor("", op.Reason))
	}
	return checkGroupOp(op)
}

func checkOpenSession(op *OpenSession) error {
	// A client session needs no node; a node's own session needs a boot and a nonce.
	if op.NodeId != "" && (op.Boot == 0 || op.Nonce == "") {
		return invalid("boot", "and nonce must be set in a node's own session")
	}
	if op.NodeId == "" && (op.Boot != 0 || op.Nonce != "" || op.RestartProved) {
		return invalid("node_id", "is required if boot, nonce or restart_proved is set")
	}
	if op.NodeId == "" && op.PanickedKey != "" {
		return invalid("panicked_key", "is allowed only in a node's own session")
	}
	if op.NodeId != "" && op.ViaNodeId != "" {
		return invalid("via_node_id", "is allowed only in a client's session")
	}
	if err := first(checkLabels("", op.Labels), checkOwnMarks(op)); err != nil {
		return err
	}
	return first(
		checkID("session_id", op.SessionId),
		checkTTL(op.TtlMs),
		checkText("name", op.Name, 0, MaxNameBytes),
		checkText("node_id", op.NodeId, 0, MaxIDBytes),
		checkText("nonce", op.Nonce, 0, MaxIDBytes),
		checkText("instance_id", op.InstanceId, 0, MaxIDBytes),
		checkText("zone", op.Zone, 0, MaxIDBytes),
		checkText("panicked_key", op.PanickedKey, 0, MaxKeyBytes),
		checkText("via_node_id", op.ViaNodeId, 0, MaxIDBytes))
}

func checkOwnMarks(op *OpenSession) error {
	if len(op.Marks) > 2 {
		return invalid("marks", "has %d entries, at most 2 are allowed", len(op.Marks))
	}
	for _, m := range op.Marks {
		if m.GetInstanceId() != op.InstanceId || m.GetMark() != MarkDrain && m.GetMark() != MarkCordon {
			return invalid("marks", "must drain or cordon the session's own instance")
		}
		if err := checkMarkInstance(m); err != nil {
			return err
		}
	}
	return nil
}

func checkMarkInstance(op *MarkInstance) error {
	if err := first(checkID("instance_id", op.InstanceId), checkAuthor(op.By, op.Reason),
		checkDuration("expires_in", op.ExpiresInMs, 0, maxMarkExpiry)); err != nil {
		return err
	}
	switch op.Mark {
	case MarkDrain, MarkCordon:
		return checkMark(true, op.ExpiresInMs, op.MarkedRevision, op.Term)
	case MarkUndrain, MarkUncordon:
		return checkMark(false, op.ExpiresInMs, op.MarkedRevision, op.Term)
	}
	return invalid("mark", "is unknown")
}

// LabelsOf converts labels to the sorted form that commands require.
func LabelsOf(labels map[string]string) []*fsmpb.Label {
	return labelsOf(labels)
}

func first(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

func invalid(field, format string, args ...any) error {
	return newRefusal(CodeInvalidArgument, field+" ", format, args...)
}

func checkKey(s string) error    { return checkText("key", s, 1, MaxKeyBytes) }
func checkHolder(s string) error { return checkText("holder", s, 0, MaxHolderBytes) }

func checkID(field, s string) error { return checkText(field, s, 1, MaxIDBytes) }

func checkAuthor(by, reason string) error {
	return first(checkText("by", by, 0, maxByBytes), checkText("reason", reason, 0, MaxReasonBytes))
}

func checkNonZero(field string, v uint64) error {
	if v == 0 {
		return invalid(field, "must not be 0")
	}
	return nil
}

func checkDuration(field string, ms int64, low, high time.Duration) error {
	if ms < low.Milliseconds() || ms > high.Milliseconds() {
		return invalid(field, "is %s, must be %v to %v", inMillis(ms), low, high)
	}
	return nil
}

// checkTTL applies the limits that do not depend on the state. openSession checks the
// cluster's own maximum.
func checkTTL(ms int64) error {
	if ms < MinSessionTTL.Milliseconds() || ms > maxMaxSessionTTL.Milliseconds() {
		return invalid("ttl", "is %s, must be %v to the cluster's maximum", inMillis(ms), MinSessionTTL)
	}
	return nil
}

// inMillis formats a number of milliseconds, even if it overflows a Duration.
func inMillis(ms int64) string {
	if d := time.Duration(ms) * time.Millisecond; d.Milliseconds() == ms {
		return d.String()
	}
	return fmt.Sprintf("%d ms", ms)
}

// checkText requires low to high bytes of valid UTF-8 without control characters.
func checkText(field, s string, low, high int) error {
	if len(s) < low {
		return invalid(field, "must not be empty")
	}
	if len(s) > high {
		return invalid(field, "has %d bytes, at most %d are allowed", len(s), high)
	}
	for i := 0; i < len(s); i++ {
		if c := s[i]; c < ' ' || c >= 0x7f {
			return checkTextSlow(field, s)
		}
	}
	return nil
}

func checkTextSlow(field, s string) error {
	if !utf8.ValidString(s) {
		return invalid(field, "is not valid UTF-8")
	}
	for i, c := range s {
		if unicode.IsControl(c) {
			return invalid(field, "has the control character %U at byte %d", c, i)
		}
	}
	return nil
}
