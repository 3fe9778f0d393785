package worker

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
)

// FailureStatus says that the runs of a worker that is to run fail, or that who was
// granted it can't load it. It never changes.
type FailureStatus struct {
	Count    int             // of failures in a row
	Error    fsm.WorkerError // of the last one
	Instance fsm.Identity    // where that was
	At       int64           // stamp, Unix nanoseconds
	// Next is when it is tried again, as a stamp; in the past, it is under way.
	// 0: when the planner of the group finds an instance for it.
	Next int64
}

// Runs that fail are put on record as executions of a job, which every node has
// and only the holder of the worker's lease can add to. The job's words:
const (
	runFailed    = "failed"
	runRecovered = "recovered" // from the failures before
	failedDetail = "%d in a row, the next run in %v: %s: %s"
)

// recoveryFactor is how many of the longest back-offs a run lasts that makes the
// failures before it forgotten.
const recoveryFactor = 10

// runsKey is the key of that job.
func runsKey(id string) string { return "miw/worker/" + id + "/runs" }

// failureStatus reads how it stands with the runs of a worker.
func failureStatus(v *fsm.View, w Worker) *FailureStatus {
	if !w.Wanted() {
		return nil
	}
	if w.Token != 0 {
		return runFailureStatus(v, w)
	}
	g, known := v.Group(fsm.WorkersGroup)
	if !known {
		return nil
	}
	load, wanted := g.Workload(w.ID)
	if !wanted || load.Failure == nil {
		return nil
	}
	f := load.Failure
	who := fsm.Identity{InstanceID: f.InstanceID}
	if s, live := v.Instance(f.InstanceID); live {
		who = *s.Identity
	}
	return &FailureStatus{Count: f.Count, Error: fsm.WorkerError{Type: TypeLoadFailed, Message: f.Error}, Instance: who, At: f.At}
}

func runFailureStatus(v *fsm.View, w Worker) *FailureStatus {
	job, known := v.Job(runsKey(w.ID))
	if !known {
		return nil
	}
	var last *fsm.JobRun
	for r := range job.Recent() {
		last = r
	}
	if last == nil || last.Token != w.Token || last.Outcome != runFailed {
		return nil
	}
	f := &FailureStatus{Instance: *last.Who, At: last.EndedAt}
	var after string
	if _, err := fmt.Sscanf(last.Detail, "%d in a row, the next run in %s", &f.Count, &after); err != nil {
		return nil
	}
	d, err := time.ParseDuration(strings.TrimSuffix(after, ":"))
	if err != nil {
		return nil
	}
	f.Next = f.At + d.Nanoseconds()
	_, why, _ := strings.Cut(last.Detail, ": ")
	f.Error.Type, f.Error.Message, _ = strings.Cut(why, ": ")
	return f
}

// failureRecorder puts the failures of one tenant on record in the background: no run
// waits for that. What comes while another is on its way takes the place of what
// came before it. The goroutine of the tenant owns it.
type failureRecorder struct {
	failures int            // in a row
	pending  chan runReport // nil until the first failure
	cancel   context.CancelFunc
	work     sync.WaitGroup
}

// runReport is what there is to record; well is when, if nothing else comes, the
// failures are over.
type runReport struct {
	outcome, detail string
	recoverAfter    time.Duration // 0: never
}

// recordFailure notes a failure after which the worker is run again in a while.
func (s *supervisor) recordFailure(err error, took, after time.Duration) {
	r, enough := &s.recorder, recoveryFactor*s.backoff.Max
	if took >= enough {
		r.failures = 0
	}
	r.failures++
	typ, message := errorOf(err, TypeRunFailed).forState()
	s.enqueueReport(runReport{runFailed, fmt.Sprintf(failedDetail, r.failures, after.Round(time.Millisecond), typ, message), after + enough})
}

// recordRecovery notes that the failures so far say nothing of what is run next.
func (s *supervisor) recordRecovery() {
	if s.recorder.failures > 0 {
		s.recorder.failures = 0
		s.enqueueReport(runReport{outcome: runRecovered})
	}
}

func (s *supervisor) enqueueReport(report runReport) {
	r := &s.recorder
	if r.pending == nil {
		ctx, cancel := context.WithCancel(s.ctx)
		r.pending, r.cancel = make(chan runReport, 1), cancel
		r.work.Go(func() { s.recordLoop(ctx, r.pending) })
	}
	select {
	case <-r.pending:
	default:
	}
	r.pending <- report
}

// stopRecorder ends what goes on in the background.
func (s *supervisor) stopRecorder() {
	if s.recorder.pending != nil {
		s.recorder.cancel()
		s.recorder.work.Wait()
	}
}

// recordLoop records what comes until ctx ends. When nothing has come for long,
// the worker is well.
func (s *supervisor) recordLoop(ctx context.Context, pending <-chan runReport) {
	var recovery <-chan time.Time
	for {
		report := runReport{outcome: runRecovered}
		select {
		case report = <-pending:
		case <-recovery:
		case <-ctx.Done():
			return
		}
		recovery = nil
		if report.recoverAfter > 0 {
			recovery = time.After(report.recoverAfter)
		}
		s.submitReport(ctx, report, pending)
	}
}

// submitReport records a note, unless another one comes before that is done.
func (s *supervisor) submitReport(ctx context.Context, report runReport, pending <-chan runReport) {
	e := coord.Execution{Key: runsKey(s.id), Lease: s.lease, Outcome: report.outcome, Detail: report.detail}
	for tries := 1; len(pending) == 0; tries++ {
		limit, cancel := context.WithTimeout(ctx, submitTimeout)
		_, err := coord.Record(limit, s.c, e)
		cancel()
		if err == nil || errors.Is(err, fsm.ErrStaleToken) || pause(ctx, retryBackoff.Delay(tries, 0)) != nil {
			return
		}
	}
}
