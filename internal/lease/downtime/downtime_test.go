package downtime

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const ms = time.Millisecond

func TestSharedClock_SlowRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := newSharedClock(clock.NewFake(1, time.Hour), time.Second), newSharedClock(clock.NewFake(1, 0), time.Second)
		exchange := func(delay time.Duration) (early, late time.Duration) {
			sent := follower.local.Boot()
			time.Sleep(delay)
			reading := leader.lead(leader.local.Boot())
			time.Sleep(delay)
			follower.follow(reading, sent)
			now, truth := follower.local.Boot(), leader.start(leader.local.Boot()).Ns
			return time.Duration(truth - follower.stop(now).Ns), time.Duration(follower.start(now).Ns - truth)
		}
		if early, late := exchange(ms); early != ms || late != ms || follower.id != leader.id {
			t.Errorf("a stop is %v early and a start %v late, want 1ms each on the leader's clock", early, late)
		}
		if early, late := exchange(475 * ms); early.Truncate(ms) != 51*ms || late.Truncate(ms) != 51*ms {
			t.Errorf("a stop is %v early and a start %v late, want 51ms each: the earlier error and the drift since", early, late)
		}
	})
}

func TestActivityFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "activity")
	if a := readActivity(file); a != nil {
		t.Errorf("read %v from a missing file", a)
	}
	short := &nodepb.Activity{Holder: "i", At: &fsmpb.Instant{Clock: 1, Ns: 2}}
	for _, want := range []*nodepb.Activity{{Holder: "a longer one", At: short.At, Idle: []*nodepb.IdleGrant{{Token: 3}}}, short} {
		if err := writeActivity(file, want); err != nil {
			t.Fatal(err)
		}
		if got := readActivity(file); !proto.Equal(got, want) {
			t.Fatalf("read %v, want %v", got, want)
		}
	}
	data, _ := os.ReadFile(file)
	for i := range headerBytes + proto.Size(short) {
		flipped := append([]byte{}, data...)
		flipped[i] ^= 0x80
		for _, damaged := range [][]byte{data[:i], flipped, make([]byte, i)} {
			if err := os.WriteFile(file, damaged, 0o600); err != nil {
				t.Fatal(err)
			}
			if a := readActivity(file); a != nil {
				t.Errorf("read %v from % x", a, damaged)
			}
		}
	}
}

func newTestRecorder() *Recorder {
	cfg := protocol.Config{Clock: clock.NewFake(1, 0), Machine: fsm.NewMachine(fsm.MachineOptions{})}
	accept := func(context.Context, fsm.Op, ...propose.Option) (*fsm.Result, error) { return new(fsm.Result), nil }
	r := New(cfg, accept, func() time.Duration { return 0 })
	r.shared.lead(0)
	return r
}

func TestRecorder_StartIsThatOfTheCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRecorder()
		r.Started("k", 1)
		if due := r.dueRuns(r.view, false); len(due) > 0 {
			t.Errorf("%v is due before the run could spawn its command", due)
		}
		done := r.Spawning(1)
		time.Sleep(time.Second)
		if due := r.dueRuns(r.view, false); len(due) > 0 {
			t.Errorf("%v is due before the command has started", due)
		}
		done()
		want := r.clock.Boot()
		time.Sleep(time.Second)
		r.Spawning(1)() // a second command
		if due := r.dueRuns(r.view, false); len(due) != 1 || due[0].Times.Started.Ns != int64(want) {
			t.Errorf("%v is due, want a start at %d", due, want)
		}
	})
}

// An activity that cannot list every idle grant must not claim that the others were running.
func TestRecorder_ManyIdleGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRecorder()
		var stops []time.Duration
		for token := range uint64(2 * maxIdle) {
			r.Started("k", token)
			time.Sleep(time.Second)
			r.Stopped(token, true)
			stops = append(stops, r.clock.Boot())
		}
		r.alive = r.clock.Boot()
		a := r.ownActivity()
		for token, stop := range stops {
			r.addBound("k", uint64(token), 0, a)
			if got := time.Duration(r.pending[token].Times.Stopped.Ns); got > stop {
				t.Errorf("token %d is said to have run at %v, but stopped at %v", token, got, stop)
			}
		}
	})
}

// A stop may join its start only until a flush has picked that up.
func TestRecorder_StopSharesTheRecordOfItsStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRecorder()
		start, stop := r.shared.start(1), r.shared.stop(2)
		r.add("k", 1, &fsmpb.RunTimes{Started: start, Assumed: true})
		r.add("k", 1, &fsmpb.RunTimes{Stopped: stop, Bound: true})
		want := &fsmpb.RunTimes{Started: start, Stopped: stop, Bound: true, Assumed: true}
		if len(r.pending) != 1 || !proto.Equal(r.pending[0].Times, want) {
			t.Errorf("%v is pending, want only %v", r.pending, want)
		}
		r.add("k", 2, &fsmpb.RunTimes{Started: start, Assumed: true})
		if err := r.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		r.add("k", 2, &fsmpb.RunTimes{Stopped: stop})
		if len(r.pending) != 1 || !proto.Equal(r.pending[0].Times, &fsmpb.RunTimes{Stopped: stop}) {
			t.Errorf("%v is pending, want the stop of token 2", r.pending)
		}
	})
}
