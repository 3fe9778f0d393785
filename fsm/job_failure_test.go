package fsm_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
)

func jobFailure() *fsm.JobFailure {
	return &fsm.JobFailure{Count: 3, RetryDelayMs: 1500, ErrorType: "exited", Message: "status 1: no disk\nsee the log"}
}

// jobFailureLog sets every field that state version 6 added to snapshots.
func jobFailureLog(t testing.TB) *testLog {
	l := richLog(t)
	l.done(&fsm.SetVersion{Version: 6})
	l.done(&fsm.RecordJob{Key: "j", LeaseKey: "k1", Token: token(1)})
	l.done(&fsm.RecordJob{Key: "j", LeaseKey: "k1", Token: token(1), Outcome: "failed", Detail: "3 failures", Failure: jobFailure()})
	return l
}

// checkJobFailures compares the failures of the recent runs of job j with want.
func checkJobFailures(t *testing.T, v *fsm.View, want ...*fsm.JobFailure) {
	t.Helper()
	var got []*fsm.JobFailure
	if job, ok := v.Job("j"); ok {
		for run := range job.Recent() {
			got = append(got, run.Failure)
		}
	}
	if !slices.EqualFunc(got, want, func(a, b *fsm.JobFailure) bool { return proto.Equal(a, b) }) {
		t.Errorf("got failures %v, want %v", got, want)
	}
}

func TestJobFailure_ClosesOpenRun(t *testing.T) {
	l := jobFailureLog(t)
	l.done(&fsm.RecordJob{Key: "j", LeaseKey: "k1", Token: token(1), Outcome: "started"})
	before := l.state.View()
	second := &fsm.JobFailure{Count: 4, ErrorType: "panic"}
	l.done(&fsm.RecordJob{Key: "j", LeaseKey: "k1", Token: token(1), Outcome: "failed", Failure: second})
	checkJobFailures(t, l.state.View(), nil, jobFailure(), second)
	checkJobFailures(t, before, nil, jobFailure(), nil)
}

func TestJobFailure_NeedsVersion6(t *testing.T) {
	l := richLog(t)
	l.done(&fsm.SetVersion{Version: 5})
	l.refused(&fsm.RecordJob{Key: "j", Failure: jobFailure()}, fsm.ErrWrongState)
	l.done(&fsm.RecordJob{Key: "j"})

	// Even an empty message is an unknown field to an older binary.
	for _, c := range []struct {
		failure *fsm.JobFailure
		want    uint32
	}{{nil, 2}, {&fsm.JobFailure{}, 6}, {jobFailure(), 6}} {
		op := &fsm.RecordJob{Key: "j", Failure: c.failure}
		if got := fsm.Needs(op); got != c.want {
			t.Errorf("Needs(%v) = %d, want %d", op, got, c.want)
		}
		if err := fsm.Check(op, c.want-1); !errors.Is(err, fsm.ErrWrongState) {
			t.Errorf("Check(%v, %d) = %v, want wrong_state", op, c.want-1, err)
		}
	}
}

func TestJobFailure_Limits(t *testing.T) {
	const year = 366 * 24 * 3600 * 1000
	long := func(n int) string { return strings.Repeat("x", n) }
	for _, c := range []struct {
		name, outcome string
		failure       *fsm.JobFailure
		want          string // part of the error; "" if the command is valid
	}{
		{"smallest", "failed", &fsm.JobFailure{Count: 1, ErrorType: "e"}, ""},
		{"largest", "failed", &fsm.JobFailure{Count: 1<<32 - 1, RetryDelayMs: year, ErrorType: long(64), Message: long(511) + "\n"}, ""},
		{"open run", "started", jobFailure(), "failure must not be set to start a run"},
		{"no count", "failed", &fsm.JobFailure{ErrorType: "e"}, "failure.count must not be 0"},
		{"negative delay", "failed", &fsm.JobFailure{Count: 1, RetryDelayMs: -1, ErrorType: "e"}, "failure.retry_delay is -1ms"},
		{"long delay", "failed", &fsm.JobFailure{Count: 1, RetryDelayMs: year + 1, ErrorType: "e"}, "failure.retry_delay is 8784h0m0.001s"},
		{"no type", "failed", &fsm.JobFailure{Count: 1}, "failure.error_type must not be empty"},
		{"long type", "failed", &fsm.JobFailure{Count: 1, ErrorType: long(65)}, "failure.error_type has 65 bytes"},
		{"long message", "failed", &fsm.JobFailure{Count: 1, ErrorType: "e", Message: long(513)}, "failure.message has 513 bytes"},
		{"NUL in message", "failed", &fsm.JobFailure{Count: 1, ErrorType: "e", Message: "\x00"}, "failure.message has the control character"},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := fsm.Check(&fsm.RecordJob{Key: "j", Token: 1, Outcome: c.outcome, Failure: c.failure}, 6)
			if c.want == "" && err != nil || c.want != "" && (!errors.Is(err, fsm.ErrInvalidArgument) || !strings.Contains(err.Error(), c.want)) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

func TestSnapshot_GoldenV6(t *testing.T) {
	golden(t, "snapshot/v6.golden", []byte(hex.Dump(snapshotBytes(t, jobFailureLog(t).state.View()))))
	for file, data := range dumps(t, "testdata/snapshot/v6.golden") {
		s, err := fsm.ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		checkJobFailures(t, s.View(), nil, jobFailure())
	}
}
