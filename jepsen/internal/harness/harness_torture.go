package harness

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// Torture runs a fault-injection test on a cluster of real processes and checks its history.
type Torture struct {
	Binary string   // path of the miwnode binary under test
	Worker []string // command that calls [Worker]; its arguments are appended
	Report string   // directory for the report
	Nodes  int
	Length time.Duration // how long faults are injected
	TTL    time.Duration // session TTL; the other timings are derived from it
	Seed   int64
	// Plagues are the fault sets to inject. Faults that this machine or Binary does not
	// support are skipped.
	Plagues []FaultSet
	// Keys is the size of an additional group whose work runs inside the nodes, or 0 for none.
	Keys int
	// Ephemeral starts the nodes with --ephemeral.
	Ephemeral bool
	// Network is NetworkNamespaces, NetworkLoopback, or "" to choose automatically.
	Network string
	// The caller sets the versions and the command line in Setup. Run fills in the rest.
	Setup Setup

	mu         sync.Mutex
	stage      string    // guarded by mu
	r          *Recorder // guarded by mu; nil before the nodes start
	began      time.Duration
	leader     string
	violations []string // guarded by mu; detected during the run
	notices    []string // guarded by mu
}

// Values of Torture.Network.
const (
	NetworkNamespaces = "namespaces"
	NetworkLoopback   = "loopback"
)

// timing returns timings shorter than the defaults but in similar proportions, so that a
// takeover completes in seconds.
func (t *Torture) timing() Settings {
	return Settings{
		TTL: t.TTL, Renew: t.TTL / 8, Margin: max(t.TTL/10, 100*time.Millisecond), StopBudget: t.TTL / 8,
		DrainTimeout: 5 * time.Second, KillTimeout: time.Second, RaftTimeout: 300 * time.Millisecond,
	}
}

// Keys of the singletons, of the workloads of group "g", of the leases that API clients
// compete for, and of the jobs.
var (
	tortureSingletons = []string{"solo1", "solo2", "solo3"}
	tortureGroup      = []string{"a", "b", "c", "d", "e"}
	tortureRaw        = []string{"raw1", "raw2"}
	tortureJobs       = []string{"job1", "job2"}
	// How long commands take to stop. One ignores SIGTERM and must be killed.
	tortureStops = map[string]string{"solo2": "300ms", "solo3": "deaf", "g/b": "20ms", "g/c": "400ms"}
)

const tortureExec = "exec1"

// Run injects faults, checks the history and writes the report. If ctx is done, it stops early
// and checks what it has recorded. If abort is done, it kills all processes and returns at
// once without a report. In every case it leaves nothing on the machine but the report. It
// also removes the leftovers of earlier runs that were killed.
func (t *Torture) Run(ctx, abort context.Context) (rep *Report, err error) {
	dir, release, err := newRunDir()
	if err != nil {
		return nil, fmt.Errorf("torture: %w", err)
	}
	h := &harness{t: t, dir: dir}
	defer func() {
		if cerr := h.close(); cerr != nil {
			err = errors.Join(err, cerr)
		}
		release()
	}()
	removed := removeStaleRuns(filepath.Dir(dir))
	t.addNotices(removed)
	if err := h.open(); err != nil {
		return nil, fmt.Errorf("torture: %w", err)
	}
	t.addNotices(removed)
	checked := make(chan *Report, 1)
	failed := make(chan error, 1)
	go func() {
		if err := h.start(ctx); err != nil {
			failed <- err
			return
		}
		checked <- t.runAndCheck(ctx, h)
	}()
	select {
	case rep = <-checked:
	case err := <-failed:
		if ctx.Err() != nil { // interrupted during startup, which is not a failure
			return nil, context.Cause(ctx)
		}
		return nil, errors.Join(err, h.keepLogs())
	case <-abort.Done(): // the goroutine's remaining calls fail once the cluster is gone
		return nil, context.Cause(abort)
	}
	if err := rep.Write(t.Report); err != nil {
		return nil, err
	}
	if err := h.keepLogs(); err != nil {
		return rep, err
	}
	if !rep.OK() {
		return rep, h.keepDataDirs()
	}
	return rep, nil
}

// runAndCheck injects faults into a started cluster, stops it and checks the history.
func (t *Torture) runAndCheck(ctx context.Context, h *harness) *Report {
	steps := h.injectFaults(ctx)
	h.settle(ctx)
	h.stopAll()
	t.setStage("checking the history")
	history := h.r.Finish()
	return &Report{History: history, Schedule: steps, Verdicts: CheckProcesses(history), Replay: Replay(history.Meta)}
}

// Replay returns the command line that repeats a run, without its --report flag.
func Replay(m Meta) string {
	if m.Setup == nil {
		return ""
	}
	var words []string
	seeded := false
	for i := 0; i < len(m.Setup.Command); i++ {
		switch w := m.Setup.Command[i]; {
		case w == "--report":
			i++
			continue
		case strings.HasPrefix(w, "--report="):
			continue
		case w == "--seed" || strings.HasPrefix(w, "--seed="):
			seeded = true
		}
		words = append(words, m.Setup.Command[i])
	}
	if !seeded {
		words = append(words, "--seed", fmt.Sprint(m.Seed))
	}
	for i, w := range words {
		if strings.ContainsAny(w, " '\"$\\") || w == "" {
			words[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(words, " ")
}

// Progress is the state of a running Torture.
type Progress struct {
	Stage           string
	Elapsed, Length time.Duration // of the fault injection
	Ops, Uncertain  int
	Grants, Runs    int
	Leader          string
	Faults          []Window // all faults so far
	Violations      []string // detected during the run; the final check may find more
	Notices         []string // limitations of the run, and leftovers that were removed
}

// Progress returns the current state of the run.
func (t *Torture) Progress() Progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := Progress{Stage: t.stage, Length: t.Length, Leader: t.leader, Violations: t.violations, Notices: t.notices}
	if t.r == nil {
		return p
	}
	if t.began > 0 {
		p.Elapsed = min(t.r.Now()-t.began, t.Length)
	}
	t.r.progress(&p)
	return p
}

func (t *Torture) addNotices(notices []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.notices = append(t.notices, notices...)
}

func (t *Torture) setStage(stage string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stage = stage
}

// progress fills in the counts and faults recorded so far.
func (r *Recorder) progress(p *Progress) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p.Ops, p.Runs, p.Faults = len(r.h.Ops), len(r.h.Runs), slices.Clone(r.h.Windows)
	p.Faults = slices.DeleteFunc(p.Faults, func(w Window) bool { return w.Fault == FaultAbsent })
	p.Uncertain, p.Grants = r.uncertain, r.grants
}

// runsSoFar returns the runs that have stopped.
func (r *Recorder) runsSoFar() []Run {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.h.Runs)
}
