package fsm

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// Code is the result code of a command. The numbers are stored in snapshots and sent over RPC,
// so they are append-only.
type Code uint32

// Result codes. Every code except CodeDone is an error.
const (
	CodeDone             Code = 0
	CodeInvalidArgument  Code = 1
	CodeUnauthenticated  Code = 2
	CodePermissionDenied Code = 3
	CodeNotFound         Code = 4
	CodeWaitTimeout      Code = 5
	CodeLeaseHeld        Code = 6
	CodeStaleToken       Code = 7
	CodeDraining         Code = 8
	CodeAlreadyExists    Code = 9
	CodeWrongState       Code = 10
	CodeSessionExpired   Code = 11
	CodeETagMismatch     Code = 12
	CodeOverloaded       Code = 13
	CodeNoQuorum         Code = 14
	CodeNotReady         Code = 15
	CodeClosing          Code = 16
	CodeUncertain        Code = 17
	CodeInternal         Code = 18
)

// Sentinel errors, one per code. Every refusal from this package matches one of them with
// errors.Is. Errors that the state machine never returns, such as ErrUnauthenticated and
// ErrNoQuorum, are defined here too, so that each code has exactly one sentinel.
var (
	// ErrInvalidArgument is returned for a command that is malformed or exceeds a limit.
	ErrInvalidArgument error = sentinel(CodeInvalidArgument)
	// ErrUnauthenticated is returned for a call without a valid credential.
	ErrUnauthenticated error = sentinel(CodeUnauthenticated)
	// ErrPermissionDenied is returned when the caller is not allowed to make the call.
	ErrPermissionDenied error = sentinel(CodePermissionDenied)
	// ErrNotFound is returned when the named object, such as an instance or a lease, does not
	// exist.
	ErrNotFound error = sentinel(CodeNotFound)
	// ErrWaitTimeout is returned when a bounded wait for a lease times out.
	ErrWaitTimeout error = sentinel(CodeWaitTimeout)
	// ErrLeaseHeld is returned when a non-waiting acquire finds the key held or barred. The
	// Detail of the error is the current *LeaseRecord.
	ErrLeaseHeld error = sentinel(CodeLeaseHeld)
	// ErrStaleToken is returned when a token does not belong to the current grant. Nothing was
	// changed.
	ErrStaleToken error = sentinel(CodeStaleToken)
	// ErrDraining is returned for new work on a draining instance.
	ErrDraining error = sentinel(CodeDraining)
	// ErrAlreadyExists is returned when the object to create already exists.
	ErrAlreadyExists error = sentinel(CodeAlreadyExists)
	// ErrWrongState is returned when the state of the named object does not allow the command.
	ErrWrongState error = sentinel(CodeWrongState)
	// ErrSessionExpired is returned for a session that has ended or never existed.
	ErrSessionExpired error = sentinel(CodeSessionExpired)
	// ErrETagMismatch is returned when a record changed since it was read.
	ErrETagMismatch error = sentinel(CodeETagMismatch)
	// ErrOverloaded is returned when a table or queue is full. Nothing was changed.
	ErrOverloaded error = sentinel(CodeOverloaded)
	// ErrNoQuorum is returned when there is no quorum and the command was definitely not
	// applied.
	ErrNoQuorum error = sentinel(CodeNoQuorum)
	// ErrNotReady is returned by a node that has no leader yet or whose replica has not caught
	// up.
	ErrNotReady error = sentinel(CodeNotReady)
	// ErrClosing is returned by a node that is leaving.
	ErrClosing error = sentinel(CodeClosing)
	// ErrUncertain is returned when the command may or may not have been applied.
	// Repeating it under its request ID never applies it twice.
	ErrUncertain error = sentinel(CodeUncertain)
	// ErrInternal is returned when an internal invariant is broken.
	ErrInternal error = sentinel(CodeInternal)
)

var codeNames = [...]string{
	CodeDone:             "done",
	CodeInvalidArgument:  "invalid_argument",
	CodeUnauthenticated:  "unauthenticated",
	CodePermissionDenied: "permission_denied",
	CodeNotFound:         "not_found",
	CodeWaitTimeout:      "wait_timeout",
	CodeLeaseHeld:        "lease_held",
	CodeStaleToken:       "stale_token",
	CodeDraining:         "draining",
	CodeAlreadyExists:    "already_exists",
	CodeWrongState:       "wrong_state",
	CodeSessionExpired:   "session_expired",
	CodeETagMismatch:     "etag_mismatch",
	CodeOverloaded:       "overloaded",
	CodeNoQuorum:         "no_quorum",
	CodeNotReady:         "not_ready",
	CodeClosing:          "closing",
	CodeUncertain:        "uncertain",
	CodeInternal:         "internal",
}

// String returns the name used in the HTTP API.
func (c Code) String() string {
	if int(c) < len(codeNames) {
		return codeNames[c]
	}
	return fmt.Sprintf("code_%d", uint32(c))
}

// Error is a refusal: the command changed nothing. Two Errors match with
// errors.Is when their codes do.
type Error struct {
	Code    Code
	Message string
	// Detail holds machine-readable details. It is nil for most codes.
	Detail any

	formerMessage string // Message as worded below stateversion.Wording, or "" if that is the same
}

func sentinel(c Code) *Error { return &Error{Code: c} }

// Error returns the message, preceded by the name of the code.
func (e *Error) Error() string {
	if e.Message == "" {
		return e.Code.String()
	}
	return e.Code.String() + ": " + e.Message
}

// Is reports whether target is an Error of the same code.
func (e *Error) Is(target error) bool {
	t, ok := target.(*Error)
	return ok && t.Code == e.Code
}

// Errorf returns an [*Error] with the given code and a formatted message.
func Errorf(code Code, format string, args ...any) error {
	return newRefusal(code, "", format, args...)
}

// CodeOf returns the code of the first [*Error] in err's chain. It returns CodeDone for nil
// and CodeInternal if the chain has no *Error.
func CodeOf(err error) Code {
	if err == nil {
		return CodeDone
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return CodeInternal
}

// ResultErr returns the error that r carries, or nil if the command succeeded. An acquire that
// was queued counts as a success.
func ResultErr(r *Result) error {
	if r.GetCode() == 0 {
		return nil
	}
	e := &Error{Code: Code(r.Code), Message: r.Message}
	if r.HeldBy != nil {
		e.Detail = r.HeldBy
	}
	return e
}

// LeaseRecord is the wire form of a lease.
type LeaseRecord = fsmpb.LeaseRecord

// VersionError reports that a log entry or a snapshot needs a newer binary. A Machine halts
// when an entry causes one.
type VersionError struct {
	// Need is the lowest sufficient state version, or 0 if it is unknown.
	Need uint32
	What string

	known uint32 // newest version of this binary; 0 means Version
}

func (e *VersionError) Error() string {
	need := "a newer one"
	if e.Need != 0 {
		need = fmt.Sprintf("version %d", e.Need)
	}
	return fmt.Sprintf("state version: %s; this binary knows up to version %d, %s is needed: start a newer miwnode on this data directory", e.What, cmp.Or(e.known, Version), need)
}
