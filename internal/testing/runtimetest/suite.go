package runtimetest

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
)

// Run runs the conformance suite against the runtime that k describes.
func Run(t *testing.T, k Kit) {
	for _, c := range []struct {
		name string
		test func(*fixture)
	}{
		{"Names", names},
		{"Output", output},
		{"Given", given},
		{"Failure", failure},
		{"Finish", finish},
		{"FinishAtOnce", finishAtOnce},
		{"Cancel", cancel},
		{"CancelAfterDrain", cancelAfterDrain},
		{"CancelBefore", cancelBefore},
		{"Again", again},
		{"AfterFailure", afterFailure},
		{"SideBySide", sideBySide},
		{"LoadAgain", loadAgain},
		{"LoadCancelled", loadCancelled},
	} {
		t.Run(c.name, func(t *testing.T) { c.test(&fixture{t, k, k.Runtime(t), NewLog(t)}) })
	}
	for name, refused := range k.Refused {
		t.Run("Refused/"+name, func(t *testing.T) { refuse(&fixture{t, k, k.Runtime(t), NewLog(t)}, refused) })
	}
}

// fixture is the state of one subtest.
type fixture struct {
	*testing.T
	Kit
	runtime worker.Runtime
	log     *Log
}

// loadedWorker is a worker with its loaded unit.
type loadedWorker struct {
	b    *fixture
	name string
	p    worker.Program
	unit worker.Unit
}

func (b *fixture) program(name string, does Behaviour) worker.Program {
	b.Helper()
	p := b.Program(b.T, does)
	p.WorkerID, p.Name, p.Log = "w-"+name, name, b.log.Logger(name)
	p.Env = map[string]string{"GREETING": "good day = to you"}
	p.Config = json.RawMessage(`{"a":[1,"two"]}`)
	if does == Tell {
		p.Args = append(p.Args, "one", "two words", "")
	}
	return p
}

func (b *fixture) load(name string, does Behaviour) *loadedWorker {
	b.Helper()
	j := &loadedWorker{b: b, name: name, p: b.program(name, does)}
	spec := worker.Spec{Name: j.name, Runtime: b.runtime.Name(), Source: j.p.Source, Args: j.p.Args, Env: j.p.Env, Config: j.p.Config}
	if err := b.runtime.Check(spec); err != nil {
		b.Fatalf("Check: %v", err)
	}
	unit, err := b.runtime.Load(b.Context(), j.p)
	if err != nil || unit == nil {
		b.Fatalf("Load: unit %v, error %v", unit, err)
	}
	j.unit = unit
	b.Cleanup(j.unload)
	return j
}

// unload unloads the worker. Further calls do nothing.
func (j *loadedWorker) unload() {
	if j.unit == nil {
		return
	}
	if err := j.unit.Unload(); err != nil {
		j.b.Errorf("Unload: %v", err)
	}
	j.unit = nil
}

// activeRun is a run in progress.
type activeRun struct {
	*loadedWorker
	drain  chan struct{}
	cancel context.CancelCauseFunc
	done   chan error
}

var errStop = errors.New("enough")

// start begins a run.
func (j *loadedWorker) start() *activeRun {
	r := &activeRun{loadedWorker: j, drain: make(chan struct{}), done: make(chan error, 1)}
	r.run(context.Background())
	return r
}

func (r *activeRun) run(ctx context.Context) {
	ctx, r.cancel = context.WithCancelCause(ctx)
	go func() {
		r.done <- r.unit.Run(ctx, worker.Run{
			WorkerID: r.p.WorkerID, Name: r.p.Name, Key: "workers/" + r.p.WorkerID, Token: 4711, Number: 1,
			Args: r.p.Args, Env: r.p.Env, Config: r.p.Config, Log: r.p.Log, Drain: r.drain,
		})
	}()
}

// wait waits for the run to return.
func (r *activeRun) wait() error {
	r.b.Helper()
	defer r.cancel(nil)
	select {
	case err := <-r.done:
		return err
	case <-time.After(Patience):
		r.b.Fatalf("run of %s did not return; it wrote %q", r.name, r.b.log.Lines(r.name))
		return nil
	}
}

// requireRunning fails the test if the run has returned.
func (r *activeRun) requireRunning() {
	r.b.Helper()
	select {
	case err := <-r.done:
		r.b.Fatalf("run of %s returned early: %v", r.name, err)
	default:
	}
}

// wrote fails the test unless the worker's log has exactly these lines in this order. Lines
// with other text, such as the runtime's own, are ignored.
func (b *fixture) wrote(name string, want ...string) {
	b.Helper()
	got := b.log.Lines(name)
	var found []string
	for _, line := range got {
		if slices.Contains(want, line) {
			found = append(found, line)
		}
	}
	if !slices.Equal(found, want) {
		b.Errorf("the log of %s has %q, want %q", name, got, want)
	}
}

func names(b *fixture) {
	name := b.runtime.Name()
	if name == "" {
		b.Error("the runtime has no name")
	}
	provides := b.runtime.Provides()
	if len(provides) == 0 {
		b.Error("the runtime provides nothing")
	}
	for _, p := range provides {
		if p != name && !strings.HasPrefix(p, name+":") {
			b.Errorf("the runtime %q provides %q", name, p)
		}
	}
	if !slices.Equal(provides, b.runtime.Provides()) {
		b.Error("Provides returned different results")
	}
}

// output checks that all output is in the log when Run returns.
func output(b *fixture) {
	if err := b.load("talker", Print).start().wait(); err != nil {
		b.Error(err)
	}
	b.wrote("talker", "hello", "bye")
}

// given checks that a worker receives its arguments, environment, configuration and lease.
func given(b *fixture) {
	if err := b.load("teller", Tell).start().wait(); err != nil {
		b.Error(err)
	}
	b.wrote("teller", "arg one", "arg two words", "arg ", "greeting good day = to you", `config {"a":[1,"two"]}`, "key workers/w-teller", "token 4711")
}

// failure checks that a failed run returns a typed error.
func failure(b *fixture) {
	err := b.load("loser", Fail).start().wait()
	if !errors.Is(err, &worker.Error{Type: b.FailType}) {
		b.Errorf("error %v, want one of type %s", err, b.FailType)
	}
	b.wrote("loser", "failing")
}

func finish(b *fixture) {
	r := b.load("finisher", Finish).start()
	b.log.Await("finisher", "ready")
	r.requireRunning()
	close(r.drain)
	if err := r.wait(); err != nil {
		b.Error(err)
	}
	b.wrote("finisher", "ready", "finishing")
}

// finishAtOnce checks that a run returns if it is already draining when it starts.
func finishAtOnce(b *fixture) {
	j := b.load("finisher", Finish)
	r := &activeRun{loadedWorker: j, drain: make(chan struct{}), done: make(chan error, 1)}
	close(r.drain)
	r.run(context.Background())
	_ = r.wait() // the worker may not have started
}

// cancel checks that cancelling the context stops a worker that ignores draining.
func cancel(b *fixture) {
	r := b.load("stayer", Stay).start()
	b.log.Await("stayer", "ready")
	r.requireRunning()
	r.cancel(errStop)
	_ = r.wait()
}

func cancelAfterDrain(b *fixture) {
	r := b.load("stayer", Stay).start()
	b.log.Await("stayer", "ready")
	close(r.drain)
	r.requireRunning()
	r.cancel(errStop)
	_ = r.wait()
}

func cancelBefore(b *fixture) {
	j := b.load("stayer", Stay)
	r := &activeRun{loadedWorker: j, drain: make(chan struct{}), done: make(chan error, 1)}
	ctx, end := context.WithCancelCause(context.Background())
	end(errStop)
	r.run(ctx)
	_ = r.wait()
}

// again checks that a unit can run repeatedly, each time from the beginning.
func again(b *fixture) {
	j := b.load("talker", Print)
	for range 3 {
		if err := j.start().wait(); err != nil {
			b.Error(err)
		}
	}
	b.wrote("talker", "hello", "bye", "hello", "bye", "hello", "bye")
}

// afterFailure checks that a failed or cancelled run does not affect the next.
func afterFailure(b *fixture) {
	j := b.load("loser", Fail)
	for range 2 {
		if err := j.start().wait(); !errors.Is(err, &worker.Error{Type: b.FailType}) {
			b.Errorf("error %v, want one of type %s", err, b.FailType)
		}
	}
	stay := b.load("stayer", Stay)
	for range 2 {
		r := stay.start()
		b.log.Await("stayer", "ready")
		r.cancel(errStop)
		_ = r.wait()
	}
}

// sideBySide checks that workers with the same code are independent.
func sideBySide(b *fixture) {
	one, other := b.load("one", Finish), b.load("other", Finish)
	r, s := one.start(), other.start()
	b.log.Await("one", "ready")
	b.log.Await("other", "ready")
	r.cancel(errStop)
	_ = r.wait()
	one.unload()
	s.requireRunning()
	close(s.drain)
	if err := s.wait(); err != nil {
		b.Error(err)
	}
	b.wrote("other", "ready", "finishing")
}

// loadAgain checks that code can be loaded twice at once, and again after it was unloaded.
func loadAgain(b *fixture) {
	for range 2 {
		first := b.load("talker", Print)
		second := b.load("talker", Print)
		first.unload()
		if err := second.start().wait(); err != nil {
			b.Error(err)
		}
		second.unload()
	}
	b.wrote("talker", "hello", "bye", "hello", "bye")
}

// loadCancelled checks that Load returns, with or without a unit, if its context is done.
func loadCancelled(b *fixture) {
	ctx, end := context.WithCancelCause(b.Context())
	end(errStop)
	done := make(chan error, 1)
	go func() {
		unit, err := b.runtime.Load(ctx, b.program("talker", Print))
		if err == nil {
			err = unit.Unload()
		} else if unit != nil {
			b.Error("Load returned both a unit and an error")
		}
		done <- err
	}()
	select {
	case <-done:
	case <-time.After(Patience):
		b.Fatal("Load did not return")
	}
}

func refuse(b *fixture, refused Refusal) {
	p := refused.Program(b.T)
	p.WorkerID, p.Name, p.Log = "w-bad", "bad", b.log.Logger("bad")
	for range 2 {
		unit, err := b.runtime.Load(b.Context(), p)
		if err == nil {
			b.Cleanup(func() { _ = unit.Unload() })
			b.Fatal("Load succeeded, want an error")
		}
		if !errors.Is(err, &worker.Error{Type: refused.Type}) || !strings.Contains(err.Error(), refused.Says) {
			b.Errorf("error %v, want one of type %s that contains %q", err, refused.Type, refused.Says)
		}
	}
	// The refusal must not affect other workers.
	if err := b.load("talker", Print).start().wait(); err != nil {
		b.Error(err)
	}
}
