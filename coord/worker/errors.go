package worker

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

// Error types. The values are stable, so programs can compare them. A Runtime may add its own.
const (
	TypeSourceNotFound = "source_not_found" // the code does not exist
	TypeFetchFailed    = "fetch_failed"     // the code could not be fetched
	TypeDigestMismatch = "digest_mismatch"  // the code does not match the requested digest
	TypeTooLarge       = "too_large"
	TypeForbidden      = "forbidden_source" // fetching from this source is not allowed
	TypeNotExecutable  = "not_executable"
	TypeInvalidModule  = "invalid_module"
	TypeRuntimeMissing = "runtime_missing" // no instance has the runtime
	TypeLoadTimeout    = "load_timeout"
	TypeDriverDied     = "driver_died" // several drivers in a row died during the load
	TypeLoadFailed     = "load_failed" // any other load failure

	TypeExited      = "exited" // non-zero exit code, or killed by a signal
	TypeTrapped     = "trapped"
	TypeMemoryLimit = "memory_limit"
	TypePanicked    = "panicked"
	TypeStalled     = "stalled"    // no heartbeat within Spec.StallTimeout
	TypeRunFailed   = "run_failed" // any other run failure
)

// Error describes why a load or a run failed.
type Error struct {
	Type    string
	Message string
	Err     error // underlying error, or nil
}

// Errorf returns an Error of the given type. An error wrapped with %w becomes its Err.
func Errorf(typ, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	return &Error{Type: typ, Message: err.Error(), Err: errors.Unwrap(err)}
}

func (e *Error) Error() string { return e.Message }

// Unwrap returns the underlying error.
func (e *Error) Unwrap() error { return e.Err }

// Is reports whether target is an *Error with the same type and an empty message, such as the
// sentinels of this package.
func (e *Error) Is(target error) bool {
	t, ok := target.(*Error)
	return ok && t.Message == "" && t.Type == e.Type
}

// Sentinels for errors.Is.
var (
	ErrSourceNotFound = &Error{Type: TypeSourceNotFound}
	ErrFetchFailed    = &Error{Type: TypeFetchFailed}
	ErrDigestMismatch = &Error{Type: TypeDigestMismatch}
)

// permanent holds the error types that retrying a load cannot fix.
var permanent = map[string]bool{
	TypeDigestMismatch: true, TypeTooLarge: true, TypeForbidden: true, TypeNotExecutable: true, TypeInvalidModule: true,
	TypeRuntimeMissing: true, TypeLoadTimeout: true, TypeMemoryLimit: true,
}

// errorOf converts err to an *Error. It uses typ unless err already has a type.
func errorOf(err error, typ string) *Error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return &Error{Type: e.Type, Message: fmt.Sprint(err), Err: err}
	}
	return &Error{Type: typ, Message: fmt.Sprint(err), Err: err}
}

// callRuntime calls f, which calls the application's code, and returns its error after runtimeError.
func callRuntime(log *slog.Logger, what string, f func() error) error {
	return runtimeError(log, what, usercode.Call(f))
}

// runtimeError logs a panic of the application's code, and converts it or runtime.Goexit to an *Error.
// It returns any other error unchanged. what names the call.
func runtimeError(log *slog.Logger, what string, err error) error {
	if p, ok := errors.AsType[*usercode.PanicError](err); ok {
		log.Error(what+" panicked", slog.Any("panic", p.Value), slog.String("stack", string(p.Stack)))
		return Errorf(TypePanicked, "%v", err)
	}
	if errors.Is(err, usercode.ErrGoexit) {
		return Errorf(TypePanicked, "%s exited its goroutine instead of returning", what)
	}
	return err
}

// forState returns the type and message, clipped to the limits of the replicated state and
// never empty.
func (e *Error) forState() (typ, message string) {
	typ = cmp.Or(fsm.Clip(e.Type, fsm.MaxErrorTypeBytes), "unknown")
	return typ, cmp.Or(fsm.ClipLines(e.Message, fsm.MaxWorkerErrorBytes), typ)
}
