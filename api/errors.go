package api

import (
	"context"
	"errors"
	"net/http"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

// statuses maps each error code to its HTTP status. Every code must have an entry.
var statuses = map[string]int{
	"invalid_argument":  http.StatusBadRequest,
	"unauthenticated":   http.StatusUnauthorized,
	"permission_denied": http.StatusForbidden,
	"not_found":         http.StatusNotFound,
	"wait_timeout":      http.StatusRequestTimeout,
	"lease_held":        http.StatusConflict,
	"stale_token":       http.StatusConflict,
	"draining":          http.StatusConflict,
	"already_exists":    http.StatusConflict,
	"wrong_state":       http.StatusConflict,
	"session_expired":   http.StatusGone,
	"etag_mismatch":     http.StatusPreconditionFailed,
	"overloaded":        http.StatusTooManyRequests,
	"no_quorum":         http.StatusServiceUnavailable,
	"not_ready":         http.StatusServiceUnavailable,
	"closing":           http.StatusServiceUnavailable,
	"uncertain":         http.StatusGatewayTimeout,
	"internal":          http.StatusInternalServerError,
}

// errorResponse is the body of every error response.
type errorResponse struct {
	Error    wire.ErrorBody `json:"error"`
	Revision uint64         `json:"revision"`
}

// invalid returns an invalid_argument error.
func invalid(format string, args ...any) error {
	return fsm.Errorf(fsm.CodeInvalidArgument, format, args...)
}

// bodyOf converts an error to its JSON form and HTTP status. write reports whether the request
// may have changed the state; if so, an error without a code becomes uncertain.
func bodyOf(err error, write bool) (wire.ErrorBody, int) {
	var e *fsm.Error
	if errors.As(err, &e) {
		name := e.Code.String()
		if status, ok := statuses[name]; ok {
			message := e.Message
			if message == "" {
				message = err.Error()
			}
			return wire.ErrorBody{Code: name, Message: message, Detail: e.Detail}, status
		}
	}
	code := "no_quorum"
	switch {
	case write:
		code = "uncertain"
	case !errors.Is(err, context.DeadlineExceeded):
		code = "not_ready"
	}
	return wire.ErrorBody{Code: code, Message: err.Error()}, statuses[code]
}
