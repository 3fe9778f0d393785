package usercode_test

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/miwnode/miwnode/internal/base/usercode"
)

type wrapError struct{ inner error }

func (e *wrapError) Error() string { return fmt.Sprintf("wraps %T", e.inner) }
func (e *wrapError) Unwrap() error { return e.inner }

type exitError struct{}

func (exitError) Error() string { runtime.Goexit(); return "" }

type isError struct{ error }

func (e isError) Is(target error) bool { return target.(isError) == e }

type asError struct{ error }

func (asError) As(any) bool { panic("as") }

type unprintable struct{}

func (u unprintable) String() string { panic(u) }

func TestCall(t *testing.T) {
	var typedNil *wrapError
	cycle := &wrapError{}
	cycle.inner = errors.Join(io.EOF, cycle)
	for want, f := range map[string]func() error{
		"the error is a nil *usercode_test.wrapError,":   func() error { return typedNil },
		"step: <nil> (a *fmt.wrapError with an Is,":      func() error { return fmt.Errorf("step: %w", typedNil) },
		"the Error method of a usercode_test.exitError":  func() error { return exitError{} },
		"EOF (a usercode_test.isError with":              func() error { return isError{io.EOF} },
		"EOF (a usercode_test.asError with":              func() error { return asError{io.EOF} },
		"wraps *errors.joinError (a":                     func() error { return cycle },
		"panic: boom":                                    func() error { panic("boom") },
		"panic: the error is a nil":                      func() error { panic(typedNil) },
		"panic: a usercode_test.unprintable that cannot": func() error { panic(unprintable{}) },
		"the run called runtime.Goexit":                  func() error { runtime.Goexit(); return nil },
	} {
		err := usercode.Call(f)
		if !strings.HasPrefix(err.Error(), want) || errors.Is(err, io.ErrClosedPipe) || errors.As(err, new(runtime.Error)) {
			t.Errorf("got %q, want %q", err, want)
		}
	}
	for _, want := range []error{nil, io.EOF, &wrapError{io.EOF}} {
		if got := usercode.Call(func() error { return want }); got != want {
			t.Errorf("got %v, want %v itself", got, want)
		}
	}
}

func TestApply(t *testing.T) {
	for want, option := range map[string]func(*int){
		"option 2 is nil": nil,
		"option 2: panic: boom, at usercode_test.TestApply": func(*int) { panic("boom") },
		"option 2 called runtime.Goexit":                    func(*int) { runtime.Goexit() },
	} {
		n := 0
		if err := usercode.Apply(&n, []func(*int){func(n *int) { *n++ }, option}); n != 1 || !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("got %d and %v, want 1 and %s", n, err, want)
		}
	}
}

func block(depth int, ids chan<- usercode.Goroutine, release <-chan struct{}) {
	if depth > 0 {
		block(depth-1, ids, release)
		return
	}
	ids <- usercode.Current()
	<-release
}

func TestStack_AmongMegabytesOfStacks(t *testing.T) {
	const n = 1000
	ids, release := make(chan usercode.Goroutine, n), make(chan struct{})
	defer close(release)
	var all []usercode.Goroutine
	for range n {
		go usercode.Run(func() error { block(20, ids, release); return nil }, func(error) {})
		all = append(all, <-ids)
	}
	want := regexp.MustCompile(`^(usercode_test\.block \(usercode_test\.go:\d+\) < ){21}usercode_test\.TestStack\S+ \S+$`)
	var callers sync.WaitGroup
	for _, g := range all {
		callers.Go(func() {
			if stack := g.Stack(); !strings.HasPrefix(stack, "goroutine "+string(g)+" ") || !want.MatchString(usercode.Summary(stack)) {
				t.Errorf("goroutine %s is at %.200s", g, usercode.Summary(stack))
			}
		})
	}
	callers.Wait()
}
