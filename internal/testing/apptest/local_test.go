//go:build unix

package apptest

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/coord/worker/execrt"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// newLocal returns an App with real sockets and a new data directory.
func newLocal(t *testing.T, options ...func(*miwnode.Config)) *miwnode.App {
	t.Helper()
	app, err := miwnode.New(append([]func(*miwnode.Config){func(c *miwnode.Config) {
		c.Node.DataDir, c.Logger = t.TempDir(), slog.New(slog.DiscardHandler)
	}}, options...)...)
	if err != nil {
		t.Fatal(err)
	}
	return app
}

// start runs app, and returns once it is ready. stop waits for Run to return.
func start(t *testing.T, app *miwnode.App) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- app.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(stop)
	await(t, "readiness", func() bool { return serve(app.ProbeHandler(), "GET", "/readyz", "", "").Code == http.StatusOK })
	return stop
}

func await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for tick, deadline := time.Tick(10*time.Millisecond), time.Now().Add(time.Minute); !ok(); <-tick {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func TestLocal_ServesSocketUntilDrained(t *testing.T) {
	t.Parallel()
	start(t, newLocal(t)) // another program on this machine
	dir := t.TempDir()
	for range 2 { // the second start has another port
		app := newLocal(t, func(c *miwnode.Config) { c.Node.DataDir = dir })
		cli, err := admin.NewClient(admin.Config{Addr: filepath.Join(dir, api.SocketName)})
		if err != nil {
			t.Fatal(err)
		}
		defer cli.Close()
		started, duringDrain := make(chan struct{}), errors.New("the work did not finish")
		app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
			close(started)
			_ = hold(ctx, l)
			<-app.Node().Closing()
			_, err := cli.Do(ctx, admin.Request{Method: "GET", Path: "/v1/leases"}, nil)
			duringDrain = errors.Join(err, l.Confirm(ctx))
			return nil
		})
		stop := start(t, app)
		<-started
		if stop(); duringDrain != nil {
			t.Errorf("the API and the lease must outlast the work: %v", duringDrain)
		}
		if err := app.Run(t.Context()); !errors.Is(err, node.ErrAlreadyRun) {
			t.Errorf("a second Run: %v", err)
		}
	}
}

func TestLocal_MistakeUnlocksDataDir(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for range 2 {
		app := newLocal(t, func(c *miwnode.Config) { c.Node.DataDir = dir })
		if _, err := app.AdminHandler(); err == nil || !strings.Contains(err.Error(), "needs a token") {
			t.Errorf("AdminHandler without a token: %v", err)
		}
		app.Singleton("mailer", nil)
		if err := app.Run(t.Context()); err == nil || app.Node().Addr() != "" {
			t.Errorf("got %v, and the node listened on %q", err, app.Node().Addr())
		}
	}
}

func TestLocal_Handlers(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	const first, second, third = "first-0123456789", "second-0123456789", "third-0123456789"
	file := filepath.Join(t.TempDir(), "tokens")
	setTokens := func(tokens ...string) {
		if err := os.WriteFile(file, []byte(strings.Join(tokens, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	setTokens(first, second)
	app := newLocal(t, func(c *miwnode.Config) { c.API.TokenFile = file })
	admin, err := app.AdminHandler()
	if err != nil {
		t.Fatal(err)
	}
	probes := app.ProbeHandler()
	check := func(h http.Handler, path, token string, want int) {
		t.Helper()
		if w := serve(h, "GET", path, token, ""); w.Code != want {
			t.Errorf("%s with token %q: got %d, want %d: %s", path, token, w.Code, want, w.Body)
		}
	}
	check(probes, "/readyz", "", 503)
	check(probes, "/servingz", "", 503)
	check(admin, "/v1/status", first, 503)
	stop := start(t, app)
	check(probes, "/healthz", "", 200)
	await(t, "ServingErr", func() bool { return app.ServingErr() == nil })
	check(probes, "/servingz", "", 200)
	check(probes, "/metrics", "", 200)
	check(probes, "/v1/status", first, 404)
	check(admin, "/v1/status", "", 401)
	check(admin, "/v1/status", third, 401)
	check(admin, "/v1/status", first, 200)
	check(admin, "/v1/status", second, 200)
	check(app.InsecureAdminHandler(), "/v1/status", "", 200)
	setTokens(third)
	await(t, "the new token", func() bool { return serve(admin, "GET", "/v1/status", third, "").Code == 200 })
	check(admin, "/v1/status", first, 401)
	stop()
	check(probes, "/readyz", "", 503)
	check(probes, "/servingz", "", 503)
}

// An exec worker needs the guard, so this also shows that a test binary has one without a
// TestMain.
func TestLocal_RunsCommandsOnlyOnRequest(t *testing.T) {
	testenv.SkipSlow(t)
	if runtime.GOOS != "linux" {
		t.Skip("needs a guard")
	}
	t.Parallel()
	dir, data := t.TempDir(), t.TempDir()
	script, ran := filepath.Join(dir, "touch.sh"), filepath.Join(dir, "ran")
	if err := os.WriteFile(script, []byte("#!/bin/sh\n: > \"$1\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	app := newLocal(t, func(c *miwnode.Config) { c.Node.DataDir = data })
	app.Worker("indexer", holdWorker)
	stop := start(t, app)
	workers := worker.NewClient(app.Cluster().(worker.Node))
	created, err := workers.Create(t.Context(), worker.Spec{Name: "touch", Runtime: worker.RuntimeExec, Source: script, Args: []string{ran}, Start: true})
	if err != nil {
		t.Fatal(err)
	}
	await(t, "the declared worker", func() bool { _, ok := app.Node().View().Lease(fsm.WorkerKey(indexerID)); return ok })
	if w, err := workers.Get(created.ID); err != nil || w.Current != nil || !strings.Contains(w.Lacks, "exec") {
		t.Errorf("the exec worker must wait for a runtime: %+v, %v", w, err)
	}
	stop()

	app = newLocal(t, func(c *miwnode.Config) { c.Node.DataDir = data })
	commands, err := execrt.New(execrt.Config{Spawner: app.Node(), Dir: filepath.Join(data, "run")})
	if err != nil {
		t.Fatal(err)
	}
	app.AddRuntime(commands)
	start(t, app)
	await(t, "the command", func() bool { _, err := os.Stat(ran); return err == nil })
}

func TestLocal_ReportsBadOptions(t *testing.T) {
	t.Parallel()
	if _, err := miwnode.New(nil); err == nil || err.Error() != "option 1 is nil: leave it out" {
		t.Errorf("New: %v", err)
	}
	app := newLocal(t)
	app.Singleton("a", hold, nil)
	app.Group("b", nil, holdKey, func(*miwnode.GroupConfig) { panic("boom") })
	app.Worker("c", holdWorker, func(*miwnode.WorkerSpec) { runtime.Goexit() })
	app.Singleton("d", hold, func(c *miwnode.SingletonConfig) { c.StallTimeout = 30 })
	app.Group("e", nil, holdKey, func(c *miwnode.GroupConfig) { c.StallTimeout = -time.Second })
	app.Worker("f", holdWorker, func(c *miwnode.WorkerSpec) { c.StallTimeout = 30 })
	app.AddRuntime(struct{ worker.Runtime }{})
	got := app.Run(t.Context()).Error()
	for _, want := range []string{
		`"a": option 1 is nil`, `"b": option 1: panic: boom`, `"c": option 1 called runtime.Goexit`,
		`"d": StallTimeout is 30ns: it must be at least 100ms`, `"e": StallTimeout is -1s`, `"f": StallTimeout is 30ns`, "the Name method",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the error lacks %q:\n%s", want, got)
		}
	}
}

// runWarnings is a log that reports each warning about a call that waits for Run.
type runWarnings chan struct{}

func (w runWarnings) Write(line []byte) (int, error) {
	if s := string(line); strings.Contains(s, "WARN") && strings.Contains(s, "Run has not been called") && strings.Contains(s, "App.Once") {
		w <- struct{}{}
	}
	return len(line), nil
}

// callBeforeRun starts the three calls that wait for Run, and returns once each has warned.
func callBeforeRun(t *testing.T) (*miwnode.App, <-chan error) {
	warned, errs := make(runWarnings, 3), make(chan error, 3)
	app := newLocal(t, func(c *miwnode.Config) { c.Logger = slog.New(slog.NewTextHandler(warned, nil)) })
	release := func(l *miwnode.Lease, err error) {
		if err == nil {
			err = l.Release(t.Context())
		}
		errs <- err
	}
	go func() { release(app.Acquire(t.Context(), "a")) }()
	go func() { release(coord.Acquire(t.Context(), app.Node(), "b")) }()
	go func() { _, err := app.Owner(t.Context(), "c"); errs <- err }()
	for range 3 {
		select {
		case <-warned:
		case err := <-errs:
			t.Fatalf("a call returned before Run: %v", err)
		}
	}
	return app, errs
}

func TestBeforeRun_CallsWarnAndWait(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	app, errs := callBeforeRun(t)
	start(t, app)
	for range 3 {
		if err := <-errs; err != nil && !errors.Is(err, miwnode.ErrNoOwner) {
			t.Error(err)
		}
	}
}

func TestBeforeRun_CallsEndIfRunFails(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	app, errs := callBeforeRun(t)
	app.Singleton("mailer", nil)
	if app.Run(t.Context()) == nil {
		t.Fatal("Run accepted an invalid declaration")
	}
	for range 3 {
		if err := <-errs; !errors.Is(err, miwnode.ErrClosing) {
			t.Errorf("got %v, want ErrClosing", err)
		}
	}
}

func TestBeforeRun_WaitAtMostApplies(t *testing.T) {
	t.Parallel()
	app := newLocal(t)
	if _, err := app.Acquire(t.Context(), "a", miwnode.WaitAtMost(time.Millisecond)); !errors.Is(err, miwnode.ErrWaitTimeout) {
		t.Errorf("got %v, want ErrWaitTimeout", err)
	}
	start(t, app)
}

func TestLocal_WorkersFromBeforeRunUntilAfterIt(t *testing.T) {
	testenv.SkipSlow(t)
	if runtime.GOOS != "linux" {
		t.Skip("needs a guard")
	}
	t.Parallel()
	socket, out := filepath.Join(t.TempDir(), "s"), filepath.Join(t.TempDir(), "out")
	app := newLocal(t, func(c *miwnode.Config) { c.API.Socket = socket })
	app.AddRuntime(execrt.Default())
	ctx, errs := timeLimit(t, time.Minute), make(chan error, 2)
	spec := miwnode.WorkerSpec{Name: "import", Code: []byte("#!/bin/sh\necho \"$MIW_ADDR $0\" > \"$1\"\n"), Args: []string{out}, Start: true}
	go func() { _, err := app.Workers().Create(ctx, spec); errs <- err }()
	go func() { errs <- errors.Join(app.Drain(ctx), app.Undrain(ctx)) }()
	stop := start(t, app)
	expectErr(t, errors.Join(<-errs, <-errs), nil)
	var got []byte
	await(t, "the command", func() bool { got, _ = os.ReadFile(out); return len(got) > 0 })
	if want := socket + " " + app.Node().DataDir() + "/run/"; !strings.HasPrefix(string(got), want) {
		t.Errorf("got %q, want the prefix %q", got, want)
	}
	stop()
	_, err := app.Workers().Create(ctx, spec)
	expectErr(t, err, miwnode.ErrClosing)
	expectErr(t, app.Drain(ctx), miwnode.ErrClosing)
}
