// Package usercode calls the application's code, turns its misbehavior into ordinary errors, and
// finds out where it is blocked.
package usercode

import (
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime/debug"
)

// ErrGoexit is the error of a function that called runtime.Goexit.
var ErrGoexit = errors.New("the run called runtime.Goexit instead of returning")

// PanicError is the error of a function that panicked.
type PanicError struct {
	Value any
	Stack []byte // of the panicking goroutine
}

func (e *PanicError) Error() string { return fmt.Sprintf("panic: %v", e.Value) }

// Unwrap returns the panic's value when it is an error.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// Run calls f on this goroutine, and then passes its outcome to done: the result of f after
// [Check], a *PanicError or ErrGoexit. In the last case Run does not return.
func Run(f func() error, done func(error)) {
	err := ErrGoexit
	defer func() {
		if v := recover(); v != nil {
			err = &PanicError{Value: checkValue(v), Stack: debug.Stack()}
		}
		done(err)
	}()
	err = Check(f())
}

// Call is like [Run], but calls f on a new goroutine and returns the outcome, so the caller
// survives runtime.Goexit.
func Call(f func() error) error {
	outcome := make(chan error, 1)
	go Run(f, func(err error) { outcome <- err })
	return <-outcome
}

// Do is like [Call], for a function without a result.
func Do(f func()) error { return Call(func() error { f(); return nil }) }

// Logged is like [Do], for a callback whose failure is only logged. name says which it is.
func Logged(log *slog.Logger, name string, f func()) {
	err := Do(f)
	if p, ok := errors.AsType[*PanicError](err); ok {
		log.Error(name+" panicked", slog.Any("panic", p.Value), slog.String("stack", string(p.Stack)))
	} else if err != nil {
		log.Error(name + " called runtime.Goexit instead of returning")
	}
}

// Apply calls each option on cfg. It stops at the first one that is nil or does not return.
func Apply[C any, O ~func(*C)](cfg *C, options []O) error {
	for i, set := range options {
		if set == nil {
			return fmt.Errorf("option %d is nil: leave it out", i+1)
		}
		if err := Do(func() { set(cfg) }); err != nil {
			if p, ok := errors.AsType[*PanicError](err); ok {
				return fmt.Errorf("option %d: %w, at %s", i+1, err, Summary(string(p.Stack)))
			}
			return fmt.Errorf("option %d called runtime.Goexit instead of returning", i+1)
		}
	}
	return nil
}

// Check returns err if its methods Error, Is, As and Unwrap work. Otherwise it returns a plain
// error that describes the defect.
func Check(err error) error {
	if err == nil {
		return nil
	}
	var text string
	if !returns(func() { text = err.Error() }) {
		if v := reflect.ValueOf(err); v.Kind() == reflect.Pointer && v.IsNil() {
			return fmt.Errorf("the error is a nil %T, which is not a nil error: return a literal nil for success", err)
		}
		return fmt.Errorf("the Error method of a %T panicked or called runtime.Goexit", err)
	}
	sound := false
	returns(func() {
		if budget := maxWrapped; isFinite(err, &budget) {
			_ = errors.Is(err, probeError{})
			_ = errors.As(err, new(probeError))
			sound = true
		}
	})
	if !sound {
		return fmt.Errorf("%s (a %T with an Is, As or Unwrap method that panics or forms a cycle)", text, err)
	}
	return err
}

// checkValue is like Check, for the value of a panic.
func checkValue(v any) any {
	if err, ok := v.(error); ok {
		v = Check(err)
	}
	if !returns(func() { _ = fmt.Sprint(v) }) {
		return fmt.Sprintf("a %T that cannot be printed", v)
	}
	return v
}

// probeError matches no other error, so a search for it calls every Is and As method.
type probeError struct{}

func (probeError) Error() string { return "probe" }

// maxWrapped is the size from which a tree of wrapped errors counts as a cycle.
const maxWrapped = 100_000

// isFinite reports whether the tree of err has at most *budget errors, and deducts them.
func isFinite(err error, budget *int) bool {
	for ; err != nil; err = errors.Unwrap(err) {
		if *budget--; *budget < 0 {
			return false
		}
		if joined, ok := err.(interface{ Unwrap() []error }); ok {
			for _, child := range joined.Unwrap() {
				if !isFinite(child, budget) {
					return false
				}
			}
		}
	}
	return true
}

// returns reports whether f returns, rather than panics or calls runtime.Goexit.
func returns(f func()) bool {
	returned := make(chan bool, 1)
	go func() {
		defer close(returned)
		defer func() { _ = recover() }()
		f()
		returned <- true
	}()
	return <-returned
}
