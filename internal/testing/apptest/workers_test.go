package apptest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/miwtest"
)

// echoRuntime replaces the exec runtime. A run sends its code and $V. The code "bad" does not load.
type echoRuntime struct {
	runs chan string
	code string
}

func (echoRuntime) Name() string            { return "exec" }
func (echoRuntime) Provides() []string      { return []string{"exec"} }
func (echoRuntime) Check(worker.Spec) error { return nil }
func (echoRuntime) Unload() error           { return nil }

func (e echoRuntime) Load(_ context.Context, p worker.Program) (worker.Unit, error) {
	code, err := os.ReadFile(p.Code.Path())
	if e.code = string(code); e.code == "bad" {
		return nil, worker.Errorf(worker.TypeNotExecutable, "bad code")
	}
	return e, err
}

func (e echoRuntime) Run(ctx context.Context, r worker.Run) error {
	e.runs <- e.code + r.Env["V"]
	select {
	case <-r.Draining():
	case <-ctx.Done():
	}
	return nil
}

// echoApps starts three replicas, of which only the last has a runtime.
func echoApps(t *testing.T, c *miwtest.Cluster) (apps []*miwnode.App, expectRun func(string)) {
	runs := make(chan string, 16)
	for i := range 3 {
		if apps = append(apps, c.Node(i).App()); i == 2 {
			apps[i].AddRuntime(echoRuntime{runs: runs})
		}
		c.Node(i).Go(apps[i].Run)
	}
	return apps, func(want string) {
		t.Helper()
		c.Until(time.Minute, "a run of "+want, func() bool { return len(runs) > 0 })
		if got := <-runs; got != want {
			t.Fatalf("%q runs, want %q", got, want)
		}
	}
}

func TestWorkers_LifeThroughAnyReplica(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps, expectRun := echoApps(t, c)
		ctx, calls := timeLimit(t, time.Hour), 0
		next := func() *miwnode.Workers { calls++; return apps[calls%3].Workers() }
		w, err := next().Create(ctx, miwnode.WorkerSpec{Name: "import", Code: []byte("one")})
		expectErr(t, err, nil)
		expectErr(t, next().Start(ctx, "import"), nil)
		expectRun("one")
		expectErr(t, next().Reload(ctx, w.ID, miwnode.WorkerChange{Code: []byte("two")}), nil)
		expectRun("two")
		expectErr(t, next().Rollback(ctx, "import"), nil)
		expectRun("one")
		expectErr(t, next().Reload(ctx, "import", miwnode.WorkerChange{Env: map[string]string{"V": "!"}}), nil)
		expectRun("one!")
		expectErr(t, next().Reload(ctx, "import", miwnode.WorkerChange{Code: []byte("bad")}), nil)
		w, err = next().WaitLoaded(ctx, "import")
		if expectErr(t, err, miwnode.ErrLoadFailed); w.State != miwnode.WorkerRunning || !strings.HasSuffix(err.Error(), "bad code") {
			t.Errorf("%v: %v", w.State, err)
		}
		expectErr(t, next().Stop(ctx, "import"), nil)
		for i := range 9 {
			expectErr(t, next().SetTags(ctx, "import", map[string]string{"n": fmt.Sprint(i)}), nil)
			if all, err := next().List(ctx); len(all) != 1 || all[0].State != miwnode.WorkerStopped || all[0].Tags[0].Value != fmt.Sprint(i) {
				t.Fatalf("after change %d: %+v, %v", i, all, err)
			}
		}
		twin, err := next().Create(ctx, miwnode.WorkerSpec{Name: "module", Code: []byte("\x00asm")})
		if expectErr(t, err, nil); twin.Runtime != "wasm" {
			t.Errorf("the runtime of a module is %q", twin.Runtime)
		}
		expectErr(t, next().Reload(ctx, twin.ID, miwnode.WorkerChange{}), miwnode.ErrWrongState)
		_, err = next().WaitLoaded(timeLimit(t, time.Second), twin.ID)
		if expectErr(t, err, context.DeadlineExceeded); !strings.Contains(err.Error(), "wasm") {
			t.Errorf("the error does not name the missing runtime: %v", err)
		}
		expectErr(t, next().Delete(ctx, twin.ID), nil)
		expectErr(t, next().Delete(ctx, "import"), nil)
		expectErr(t, next().Start(ctx, "import"), miwnode.ErrNotFound)
		w, err = next().WaitLoaded(ctx, "import")
		if expectErr(t, err, miwnode.ErrNotFound); w.ID != "" {
			t.Errorf("the error came with the worker %s", w.ID)
		}
	})
}

func TestWorkers_CodeOutlivesItsReplica(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"create code", "create file", "reload code", "reload file"} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "code")
			expectErr(t, os.WriteFile(file, []byte("new"), 0o600), nil)
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				apps, expectRun := echoApps(t, c)
				client, spec := worker.NewClient(apps[0].Cluster().(worker.Node)), worker.Spec{Name: "w", Runtime: "exec", Source: file, Start: true}
				if strings.HasSuffix(name, "code") {
					spec.Source, spec.Code = "", []byte("new")
				}
				if strings.HasPrefix(name, "create") {
					_, err := client.Create(t.Context(), spec)
					expectErr(t, err, nil)
				} else {
					w, err := client.Create(t.Context(), worker.Spec{Name: "w", Runtime: "exec", Code: []byte("old"), Start: true})
					expectErr(t, err, nil)
					expectRun("old")
					_, err = client.Reload(t.Context(), w.ID, worker.Source{Text: spec.Source}, worker.WithCode(spec.Code))
					expectErr(t, err, nil)
				}
				expectErr(t, os.Remove(file), nil)
				c.Crash(0)
				expectRun("new")
			})
		})
	}
}

func TestWorkers_RefusesBadInput(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps, expectRun := echoApps(t, c)
		code := []byte("one")
		_, err := apps[0].Workers().Create(t.Context(), miwnode.WorkerSpec{Name: "w", Code: code, Start: true})
		expectErr(t, err, nil)
		expectRun("one")
		for want, s := range map[string]miwnode.WorkerSpec{
			"has 0 bytes":        {Code: []byte{}},
			"set only one":       {Code: code, Source: "../../../go.mod"},
			"missing.sh":         {Source: "missing.sh"},
			"not a regular file": {Source: "../../../docs"},
			"sha256 is missing":  {Source: "https://code.invalid/x"},
			"takes no code":      {Code: code, Runtime: "func"},
			"unknown runtime":    {Code: code, Runtime: "exce"},
			"source":             {Runtime: "exec"},
		} {
			for _, app := range apps[1:] {
				s.Name = "x"
				w, err := app.Workers().Create(t.Context(), s)
				if w.ID != "" {
					t.Errorf("%s: got the worker %s", want, w.ID)
				}
				errs := []error{err}
				if s.Runtime == "" {
					errs = append(errs, app.Workers().Reload(t.Context(), "w", miwnode.WorkerChange{Code: s.Code, Source: s.Source}))
				}
				for _, err := range errs {
					if expectErr(t, err, miwnode.ErrInvalidArgument); !strings.Contains(err.Error(), want) {
						t.Errorf("got %v, want %q", err, want)
					}
				}
			}
		}
	})
}

func TestWorkers_CallsWithoutQuorumEndWithTheNode(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps, _ := echoApps(t, c)
		c.Isolate(0)
		spec, errs := miwnode.WorkerSpec{Name: "w", Runtime: "exec", Code: []byte("one")}, make(chan error, 3)
		_, err := apps[0].Workers().Create(timeLimit(t, 5*time.Second), spec)
		expectErr(t, err, miwnode.ErrNoQuorum)
		go func() { _, err := apps[0].Workers().Create(t.Context(), spec); errs <- err }()
		go func() {
			_, err := worker.NewClient(apps[0].Cluster().(worker.Node)).Create(t.Context(), spec)
			errs <- err
		}()
		go func() { errs <- apps[0].Drain(t.Context()) }()
		time.Sleep(time.Second)
		c.Stop(0)
		c.Until(time.Minute, "the calls to return", func() bool { return len(errs) == 3 })
		for range 3 {
			if <-errs == nil {
				t.Error("a call succeeded")
			}
		}
	})
}

func TestWorkers_NameInUse(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps := make(chan *miwnode.App, 1)
		var declare atomic.Bool
		deploy(c, func(_ int, app *miwnode.App) {
			if declare.Load() {
				app.Worker("sync", holdWorker)
			}
			apps <- app
		})
		workers, spec := (<-apps).Workers(), miwnode.WorkerSpec{Name: "sync", Code: []byte("#!/bin/sh\n")}
		first, err := workers.Create(t.Context(), spec)
		if _, again := workers.Create(t.Context(), spec); err != nil || !errors.Is(again, miwnode.ErrAlreadyExists) {
			t.Fatalf("got %v and %v", err, again)
		}

		declare.Store(true)
		c.Restart(0)
		workers = (<-apps).Workers()
		time.Sleep(time.Minute)
		if got := c.Node(0).Attention().Counts["refused"]; got != 1 {
			t.Errorf("%d declarations are listed as refused", got)
		}
		if err := workers.Delete(t.Context(), first.ID); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		if w, err := workers.Get(t.Context(), "sync"); err != nil || w.State != miwnode.WorkerRunning {
			t.Errorf("the declared worker: %+v, %v", w, err)
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}
