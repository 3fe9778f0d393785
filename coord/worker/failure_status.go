package worker

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// FailureStatus reports that the runs of a started worker are failing, or that the instance it
// was granted to could not load it. A FailureStatus is immutable.
type FailureStatus struct {
	Count    int             // number of consecutive failures
	Error    fsm.WorkerError // the last failure
	Instance fsm.Identity    // where the last failure occurred
	At       int64           // its timestamp, in Unix nanoseconds
	// Next is the timestamp of the next run. If it is in the past, that run is in progress. 0
	// means as soon as the group's planner finds an instance for the worker.
	Next int64
}

// Failed runs are recorded as executions of a job, which every node can read and only the
// holder of the worker's lease can append to. These strings are stored in the replicated state:
// do not change them.
const (
	runFailed    = "failed"
	runRecovered = "recovered" // the earlier failures no longer apply
	runReloading = "reloading" // the holder has begun to switch to reloaded code
	runReloaded  = "reloaded"  // it has switched
	failedDetail = "%d in a row, the next run in %v: %s: %s"
)

// recoveryFactor times the maximum backoff is how long a run must last for the earlier
// failures to be cleared.
const recoveryFactor = 10

// failureStatus returns the FailureStatus of w, or nil if w is not known to be failing.
func failureStatus(v *fsm.View, w Worker) *FailureStatus {
	if !w.Wanted() {
		return nil
	}
	if f := runFailureStatus(v, w); f != nil {
		return f
	}
	f := grantFailureStatus(v, w.ID)
	if f == nil || w.Token == 0 {
		return f
	}
	if f.Error.Type != TypeStalled {
		return nil
	}
	f.Next = f.At // the next run is in progress
	return f
}

// grantFailureStatus returns the failure that ended the worker's last grant, or nil. Only a failed
// load and a stall end a grant.
func grantFailureStatus(v *fsm.View, id string) *FailureStatus {
	g, known := v.Group(fsm.WorkersGroup)
	if !known {
		return nil
	}
	load, wanted := g.Workload(id)
	if !wanted || load.Failure == nil {
		return nil
	}
	f := load.Failure
	who := fsm.Identity{InstanceID: f.InstanceID}
	if s, live := v.Instance(f.InstanceID); live {
		who = *s.Identity
	}
	typ := TypeLoadFailed
	if strings.HasPrefix(f.Error, TypeStalled+": ") {
		typ = TypeStalled
	}
	return &FailureStatus{Count: f.Count, Error: fsm.WorkerError{Type: typ, Message: f.Error}, Instance: who, At: f.At}
}

// lastReport returns what the current holder of w has last recorded, or nil.
func lastReport(v *fsm.View, w Worker) (last *fsm.JobRun) {
	job, known := v.Job(attention.WorkerRunsKey(w.ID))
	if !known || w.Token == 0 {
		return nil
	}
	for r := range job.Recent() {
		last = r
	}
	if last == nil || last.Token != w.Token {
		return nil
	}
	return last
}

func runFailureStatus(v *fsm.View, w Worker) *FailureStatus {
	last := lastReport(v, w)
	if last == nil || last.Outcome != runFailed {
		return nil
	}
	f := last.Failure
	if f == nil {
		f = parseFailedDetail(last.Detail)
	}
	if f == nil {
		return nil
	}
	return &FailureStatus{
		Count: int(f.Count), Error: fsm.WorkerError{Type: f.ErrorType, Message: f.Message}, Instance: *last.Who,
		At: last.EndedAt, Next: last.EndedAt + f.RetryDelayMs*int64(time.Millisecond),
	}
}

// parseFailedDetail reads a failure that was recorded only as a failedDetail sentence, as
// before state version 6. It returns nil for any other text. The format is frozen.
func parseFailedDetail(detail string) *fsm.JobFailure {
	var f fsm.JobFailure
	var after string
	if _, err := fmt.Sscanf(detail, "%d in a row, the next run in %s", &f.Count, &after); err != nil {
		return nil
	}
	delay, err := time.ParseDuration(strings.TrimSuffix(after, ":"))
	if err != nil {
		return nil
	}
	f.RetryDelayMs = delay.Milliseconds()
	_, cause, _ := strings.Cut(detail, ": ")
	f.ErrorType, f.Message, _ = strings.Cut(cause, ": ")
	return &f
}

// failureRecorder is the state for recording a supervisor's failures in the background, so
// that no run waits for a proposal. A new report replaces one that is still pending.
type failureRecorder struct {
	failures int            // consecutive failures
	pending  chan runReport // nil until the first report
	cancel   context.CancelFunc
	work     sync.WaitGroup
}

// runReport is a failure, a recovery or a step of a reload to record.
type runReport struct {
	outcome, detail string
	failure         *fsm.JobFailure // the content of detail as fields; set only for a failure
	recoverAfter    time.Duration   // when to record a recovery if no other report follows; 0 means never
}

// recordFailure records a run that failed after took and will be restarted after the given
// delay.
func (s *supervisor) recordFailure(err error, took, after time.Duration) {
	r, enough := &s.recorder, recoveryFactor*s.backoff.Max
	if took >= enough {
		r.failures = 0
	}
	r.failures++
	typ, message := errorOf(err, TypeRunFailed).forState()
	delay := after.Round(time.Millisecond)
	s.enqueueReport(runReport{
		outcome: runFailed,
		// Job listings show the sentence.
		detail: fsm.ClipLines(fmt.Sprintf(failedDetail, r.failures, delay, typ, message), fsm.MaxDetailBytes),
		failure: &fsm.JobFailure{
			Count: uint32(r.failures), RetryDelayMs: delay.Milliseconds(),
			ErrorType: typ, Message: fsm.ClipLines(message, fsm.MaxDetailBytes),
		},
		recoverAfter: after + enough,
	})
}

// recordRecovery records that the failures so far do not apply to the next run.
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

// stopRecorder stops the background goroutine and waits for it.
func (s *supervisor) stopRecorder() {
	if s.recorder.pending != nil {
		s.recorder.cancel()
		s.recorder.work.Wait()
	}
}

// recordLoop submits reports until ctx is done. If no report follows a failure within its
// recoverAfter, it submits a recovery.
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

// submitReport proposes a report, retrying until it is recorded, the lease is lost or a newer
// report is pending.
func (s *supervisor) submitReport(ctx context.Context, report runReport, pending <-chan runReport) {
	for tries := 1; len(pending) == 0; tries++ {
		limit, cancel := context.WithTimeout(ctx, submitTimeout)
		_, err := submit(limit, s.c, s.recordCommand(report))
		cancel()
		if err == nil || errors.Is(err, fsm.ErrStaleToken) || syncutil.Sleep(ctx, retryBackoff.Delay(tries, 0)) != nil {
			return
		}
	}
}

// recordCommand returns the command that records a report. It omits the structured failure if
// the delay exceeds the field's limit. Readers then parse the detail.
func (s *supervisor) recordCommand(report runReport) *fsm.RecordJob {
	op := &fsm.RecordJob{
		Key: attention.WorkerRunsKey(s.id), LeaseKey: s.lease.Key(), Token: s.lease.Token(),
		Outcome: report.outcome, Detail: report.detail, Failure: report.failure,
	}
	if fsm.Check(op, fsm.Version) != nil {
		op.Failure = nil
	}
	return op
}
