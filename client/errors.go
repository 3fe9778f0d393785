package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net/http"

	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

var (
	// ErrHeld means that the key was not free within the limit of [Try] or [WaitAtMost].
	ErrHeld = errors.New("lease held")
	// ErrUnavailable means that the client gave up on reaching a node with a quorum. The error
	// also wraps the last failure.
	ErrUnavailable = errors.New("cluster unavailable")
	// ErrLost means that a session or a lease has expired, or could not be renewed in time.
	ErrLost = errors.New("lease lost")
	// ErrRevoked means that an operator or a planner revoked the lease.
	ErrRevoked = errors.New("lease revoked")
	// ErrMoved means that the cluster asked for the lease back: for a transfer, a drain, a
	// pause or a rebalance. The lease stays held until it is released.
	ErrMoved = errors.New("lease requested back")
	// ErrStalled means that the work did not call [Lease.Heartbeat] within its stall timeout.
	// The lease stays held until it is released.
	ErrStalled = stall.Err
	// ErrReleased means that Release was called.
	ErrReleased = errors.New("lease released")
	// ErrClosed means that the client or the session was closed, or that Join is returning.
	ErrClosed = errors.New("client closed")
)

// Error is an error response of a node.
type Error struct {
	// Code is an error code of the HTTP API, such as "unauthenticated" or "not_found".
	Code    string
	Message string

	response error
}

func (e *Error) Error() string { return e.Code + ": " + e.Message }

// Unwrap returns the response as the transport reported it.
func (e *Error) Unwrap() error { return e.response }

// Is reports whether the code stands for target, which is ErrHeld or ErrLost.
func (e *Error) Is(target error) bool {
	switch e.Code {
	case "lease_held", "wait_timeout":
		return target == ErrHeld
	case "session_expired":
		return target == ErrLost
	}
	return false
}

// codeOf returns the API's code for err, or "" if no node sent it.
func codeOf(err error) string {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return ""
}

// outcome says how to continue after a request to one node.
type outcome int

const (
	final     outcome = iota // every node would respond the same
	transient                // it may clear without intervention
	unusable                 // it will not clear, but another node may serve the request
)

func outcomeOf(err error) outcome {
	if err == nil {
		return final
	}
	if e, ok := errors.AsType[*apiclient.Error](err); ok {
		switch {
		case e.Transient():
			return transient
		case e.Code == "", e.Status == http.StatusUnauthorized, e.Status == http.StatusForbidden:
			return unusable
		}
		return final
	}
	_, unreachable := errors.AsType[*apiclient.UnreachableError](err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	if !unreachable || untrusted || errors.Is(err, http.ErrSchemeMismatch) || errors.Is(err, fs.ErrPermission) {
		return unusable
	}
	return transient
}

// unavailable returns the error of a call that gave up. last is its last failure, or nil.
func unavailable(ctx context.Context, last error) error {
	cause := context.Cause(ctx)
	switch {
	case last == nil && errors.Is(ctx.Err(), context.Canceled):
		return cause
	case last == nil:
		return fmt.Errorf("%w: %w", ErrUnavailable, cause)
	case cause == nil || errors.Is(last, cause):
		return fmt.Errorf("%w: %w", ErrUnavailable, last)
	}
	return fmt.Errorf("%w: %w (%w)", ErrUnavailable, last, cause)
}
