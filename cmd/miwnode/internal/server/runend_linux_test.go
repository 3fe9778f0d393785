package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/crontab"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/node"
)

// A verdict is what a node makes of the end of a run: whether it has failed, and what follows it.
type verdict string

const (
	done      verdict = "done"
	again     verdict = "again under the same lease"
	anew      verdict = "again under a new lease"
	failAgain verdict = "failed, " + again
	failAnew  verdict = "failed, " + anew
	skipped   verdict = "" // the kind of work cannot end in this way
)

// TestProcess_EveryKindOfWorkAgainstEveryEnd checks the table in coord/DESIGN.md, on real nodes with
// their guards.
func TestProcess_EveryKindOfWorkAgainstEveryEnd(t *testing.T) {
	ends := []runEnd{success, failure, crash, stalls, drain, revocation, signalToAll, heldOutput}
	table := []struct {
		kind workKind
		want [8]verdict
	}{
		//                              success, failure, crash, stalls, drain, revocation, signalToAll, heldOutput
		{singletonFunc, [...]verdict{again, failAnew, failAnew, failAnew, anew, anew, again, skipped}},
		{singletonCommand, [...]verdict{again, failAnew, failAnew, failAnew, anew, anew, again, again}},
		{workloadFunc, [...]verdict{again, failAnew, failAnew, failAnew, anew, anew, again, skipped}},
		{groupCommand, [...]verdict{again, failAnew, failAnew, failAnew, anew, anew, again, again}},
		{onceFunc, [...]verdict{done, failAnew, failAnew, failAnew, anew, anew, failAnew, skipped}},
		{scheduleFunc, [...]verdict{again, failAgain, failAgain, failAgain, anew, anew, again, skipped}},
		{crontabCommand, [...]verdict{again, failAgain, failAgain, failAgain, anew, anew, failAnew, again}},
		{workerFunc, [...]verdict{done, failAgain, failAgain, failAnew, anew, anew, again, skipped}},
		{workerCommand, [...]verdict{done, failAgain, failAgain, failAnew, anew, anew, again, done}},
	}
	for i, end := range ends {
		t.Run(end.name, func(t *testing.T) {
			t.Parallel()
			var cells sync.WaitGroup // they mostly wait
			defer cells.Wait()
			for _, row := range table {
				if row.want[i] == skipped {
					continue
				}
				cells.Go(func() {
					t.Run(row.kind.name, func(t *testing.T) {
						r := startRig(t, row.kind, end)
						if got := r.verdict(); got != row.want[i] {
							t.Errorf("got %q, want %q", got, row.want[i])
						}
					})
				})
			}
		})
	}
}

// A runEnd ends the first run of some work. All later runs wait until they are asked to stop.
type runEnd struct {
	name     string
	function func(ctx context.Context, l *coord.Lease, r *rig) error
	script   string
	timeout  time.Duration // the stall timeout, or the timeout of a schedule
	cause    func(r *rig)  // is called during the first run, unless it is nil
}

const waitForSIGTERM = `trap 'exit 0' TERM; sleep 600 & wait`

func waitForDrain(ctx context.Context, l *coord.Lease, _ *rig) error {
	for l.Sleep(ctx, time.Minute) {
	}
	return nil
}

var (
	success = runEnd{name: "success", script: "exit 0", function: func(context.Context, *coord.Lease, *rig) error { return nil }}
	failure = runEnd{name: "error", script: "exit 3", function: func(context.Context, *coord.Lease, *rig) error { return errors.New("no") }}
	crash   = runEnd{name: "panic", script: "kill -KILL $$", function: func(context.Context, *coord.Lease, *rig) error { panic("no") }}
	stalls  = runEnd{name: "stall", timeout: 2 * time.Second, script: waitForSIGTERM, function: func(ctx context.Context, _ *coord.Lease, _ *rig) error {
		<-ctx.Done()
		return nil
	}}
	drain = runEnd{name: "drain", script: waitForSIGTERM, function: waitForDrain, cause: func(r *rig) {
		r.submit(&fsm.MarkInstance{InstanceId: r.node.InstanceID(), Mark: fsm.MarkDrain})
		r.await("the release", func() bool { return r.firstLease() == nil })
		r.submit(&fsm.MarkInstance{InstanceId: r.node.InstanceID(), Mark: fsm.MarkUndrain})
	}}
	revocation = runEnd{name: "lost lease", script: waitForSIGTERM, function: waitForDrain, cause: func(r *rig) {
		l := r.firstLease()
		r.submit(&fsm.Revoke{Key: l.Key, Token: l.Token, By: "test"})
	}}
	// The guard and the work get the signal. The application ignores its own.
	signalToAll = runEnd{name: "SIGTERM to all processes", script: "kill -TERM $PPID", function: func(ctx context.Context, _ *coord.Lease, r *rig) error {
		p, err := r.node.Spawn(ctx, guard.Spec{Argv: []string{"sh", "-c", "kill -TERM $PPID"}})
		if err == nil {
			_, err = p.Wait(ctx)
		}
		return err
	}}
	// A program that the guard does not know keeps the output open, as ssh does with a shared connection.
	heldOutput = runEnd{name: "held output", script: `echo $$ >pid; until [ -e held ]; do sleep 0.05; done`, cause: func(r *rig) {
		r.await("the process ID", func() bool { return len(r.lines("pid")) > 0 })
		output, err := os.OpenFile("/proc/"+r.lines("pid")[0]+"/fd/1", os.O_WRONLY, 0)
		if err != nil {
			r.t.Fatal(err)
		}
		r.t.Cleanup(func() { output.Close() })
		r.appendLine("held", "")
	}}
)

// A workKind declares the work of a rig, in the configuration or on the service.
type workKind struct {
	name      string
	configure func(r *rig, cfg *startConfig)
	declare   func(r *rig, svc *service.Service) error
}

var (
	singletonFunc = workKind{name: "singleton", declare: func(r *rig, svc *service.Service) error {
		return svc.Singleton("job", r.function, func(c *coord.RunnerConfig) { c.StallTimeout = r.end.timeout })
	}}
	singletonCommand = workKind{name: "singleton command", configure: func(r *rig, cfg *startConfig) {
		cfg.singletons = []singleton{{"job", []string{"sh", r.script}}}
	}}
	workloadFunc = workKind{name: "workload", declare: func(r *rig, svc *service.Service) error {
		work := func(ctx context.Context, _ coord.Workload, l *coord.Lease) error { return r.function(ctx, l) }
		c, err := coord.NewCoordinator(svc.Cluster, coord.Group{Name: "g", Workloads: []coord.Workload{{Key: "job"}}}, work, func(c *coord.CoordinatorConfig) {
			*c = svc.CoordinatorConfig()
			c.StallTimeout = r.end.timeout
		})
		if err == nil {
			svc.Join("g", c)
		}
		return err
	}}
	groupCommand = workKind{name: "workload command", configure: func(r *rig, cfg *startConfig) {
		cfg.groups = []groupFile{{name: "g", assigner: "sticky", workloads: []groupWorkload{{key: "job", argv: []string{"sh", r.script}}}}}
	}}
	onceFunc = workKind{name: "once", declare: func(r *rig, svc *service.Service) error {
		cfg := svc.RunnerConfig()
		cfg.StallTimeout = r.end.timeout
		return svc.Once("job", r.function, cfg)
	}}
	scheduleFunc = workKind{name: "schedule", declare: func(r *rig, svc *service.Service) error {
		d := r.schedule()
		d.Func = func(ctx context.Context, run schedule.Run) error { return r.function(ctx, run.Lease) }
		return svc.SetSchedules([]schedule.Definition{d})
	}}
	crontabCommand = workKind{name: "crontab", configure: func(r *rig, cfg *startConfig) {
		cfg.crontabs = []crontabFile{{entries: []crontab.Entry{{Definition: r.schedule(), Named: true, Command: "exec sh " + r.script}}}}
	}}
	workerFunc = workKind{name: "worker", declare: func(r *rig, svc *service.Service) error {
		svc.AddRuntime(worker.Funcs(map[string]func(context.Context, worker.Run) error{
			"job": func(ctx context.Context, run worker.Run) error { return r.function(ctx, run.Lease) },
		}))
		return svc.DeclareWorker(worker.Spec{Name: "job", Runtime: worker.RuntimeFunc, Source: "job", Start: true, StallTimeout: r.end.timeout})
	}}
	workerCommand = workKind{name: "worker command", declare: func(r *rig, svc *service.Service) error {
		return svc.DeclareWorker(worker.Spec{Name: "job", Runtime: worker.RuntimeExec, Source: r.script, Start: true, StallTimeout: r.end.timeout})
	}}
)

// A rig is a node with one piece of work. Each run appends its token to the file "runs".
type rig struct {
	t           *testing.T
	end         runEnd
	dir, script string
	node        *node.Node
	log         *slog.Logger
}

func startRig(t *testing.T, kind workKind, end runEnd) *rig {
	dir, err := os.MkdirTemp("", "rig") // the path of a socket must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	r := &rig{t: t, end: end, dir: dir, script: filepath.Join(dir, "script")}
	script := fmt.Sprintf("#!/bin/sh\ncd %s\necho $MIW_TOKEN >>runs\nif [ $(wc -l <runs) = 1 ]; then %s; else %s; fi\n", dir, end.script, waitForSIGTERM)
	if err := os.WriteFile(r.script, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	cfg := startConfig{stallTimeout: end.timeout}
	r.log = asynclog.Wrap(slog.New(slog.NewTextHandler(log, nil)))
	cfg.Logger = r.log
	cfg.API.Listen = "off"
	cfg.Node = node.Config{DataDir: filepath.Join(dir, "data"), Bind: "127.0.0.1:0", Timing: node.Timing{DrainTimeout: time.Second}}
	cfg.Config = cfg.WithDefaults()
	cfg.socket = cfg.API.Socket
	if kind.configure != nil {
		kind.configure(r, &cfg)
	}
	ctx, stop := context.WithCancel(context.Background())
	created, stopped := make(chan struct{}), make(chan error, 1)
	go func() {
		stopped <- runNode(ctx, cfg, &reloader{}, nil, func(svc *service.Service) error {
			r.node = svc.Node
			close(created)
			if kind.declare == nil {
				return nil
			}
			return kind.declare(r, svc)
		})
	}()
	select {
	case <-created:
	case err := <-stopped:
		t.Fatal(err)
	}
	t.Cleanup(func() {
		stop()
		if err := <-stopped; err != nil {
			t.Error(err)
		}
		log.Close()
		if t.Failed() {
			t.Log(strings.Join(r.lines("log"), "\n"))
		}
	})
	return r
}

func (r *rig) schedule() schedule.Definition {
	return schedule.Definition{Name: "job", Expression: "@every 1s", Timeout: r.end.timeout}
}

// function is the work as a Go function.
func (r *rig) function(ctx context.Context, l *coord.Lease) error {
	r.appendLine("runs", fmt.Sprint(l.Token()))
	if len(r.lines("runs")) == 1 {
		return r.end.function(ctx, l, r)
	}
	return waitForDrain(ctx, l, r)
}

var failureRecord = regexp.MustCompile(`level=(WARN|ERROR) msg="[^"]*failed`)

// verdict ends the first run, and waits until the work is done or runs again.
func (r *rig) verdict() verdict {
	r.await("the first run", func() bool { return len(r.lines("runs")) > 0 })
	if r.end.cause != nil {
		r.end.cause(r)
	}
	r.await("the next run", func() bool { return len(r.lines("runs")) > 1 || r.isDone() })
	next := done
	if tokens := r.lines("runs"); len(tokens) > 1 && tokens[1] == tokens[0] {
		next = again
	} else if len(tokens) > 1 {
		next = anew
	}
	asynclog.Flush(r.log)
	if failureRecord.MatchString(strings.Join(r.lines("log"), "\n")) {
		return "failed, " + next
	}
	return next
}

// isDone reports whether a once or a worker has been recorded as finished.
func (r *rig) isDone() bool {
	v := r.node.View()
	for w := range v.Workers("") {
		return w.State == fsm.WorkerStopped
	}
	c, ok := v.Checkpoint("job")
	return ok && c.Done
}

// firstLease returns the lease of the first run, or nil if it has ended.
func (r *rig) firstLease() *fsm.Lease {
	v := r.node.View()
	session, _ := v.Instance(r.node.InstanceID())
	for l := range v.SessionLeases(session.ID) {
		if fmt.Sprint(l.Token) == r.lines("runs")[0] {
			return l
		}
	}
	return nil
}

func (r *rig) submit(op fsm.Op) {
	res, err := r.node.Submit(r.t.Context(), op)
	if err == nil {
		err = fsm.ResultErr(res)
	}
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) await(what string, happened func() bool) {
	r.t.Helper()
	timeout, tick := time.After(30*time.Second), time.Tick(20*time.Millisecond)
	for !happened() {
		select {
		case <-tick:
		case <-timeout:
			r.t.Fatalf("still waiting for %s", what)
		}
	}
}

// lines returns the complete lines of a file, which need not exist.
func (r *rig) lines(file string) []string {
	text, _ := os.ReadFile(filepath.Join(r.dir, file))
	lines := strings.Split(string(text), "\n")
	return lines[:len(lines)-1]
}

func (r *rig) appendLine(file, line string) {
	f, err := os.OpenFile(filepath.Join(r.dir, file), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err == nil {
		_, err = fmt.Fprintln(f, line)
		f.Close()
	}
	if err != nil {
		r.t.Error(err)
	}
}
