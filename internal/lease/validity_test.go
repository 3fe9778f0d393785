package lease

import (
	"math/rand/v2"
	"testing"
	"time"
)

const sec = time.Second

var testPolicy = newValidityPolicy(6*sec, sec, sec)

// The policy derives both deadlines from the time a keep-alive was sent.
func TestValidity_Policy(t *testing.T) {
	for _, c := range []struct {
		ttl, margin, stop, sent time.Duration
		warn, until             time.Duration
	}{
		{10 * sec, sec, sec, 100 * sec, 108 * sec, 109 * sec},
		{6 * sec, sec, sec, 100 * sec, 104 * sec, 105 * sec},
		{60 * sec, sec, sec, 0, 53 * sec, 54 * sec}, // a tenth of the TTL, never less
		{2 * sec, 200 * time.Millisecond, 500 * time.Millisecond, 0, 1300 * time.Millisecond, 1800 * time.Millisecond},
	} {
		r := newValidityPolicy(c.ttl, c.margin, c.stop)
		if got := r.stopAt(c.sent); got != c.warn {
			t.Errorf("%+v: warn %v, want %v", c, got, c.warn)
		}
		if got := r.validUntil(c.sent); got != c.until {
			t.Errorf("%+v: until %v, want %v", c, got, c.until)
		}
	}
}

// Each case is the history of a session first requested at 0, with TTL 6 s, margin 1 s and
// stop budget 1 s.
func TestValidity_Histories(t *testing.T) {
	type want struct {
		left         time.Duration
		ending, over bool
	}
	for name, c := range map[string]struct {
		do   func(*validity)
		now  time.Duration
		want want
	}{
		"opened":                           {func(*validity) {}, sec, want{left: 3 * sec}},
		"nothing heard, told to stop":      {func(*validity) {}, 4 * sec, want{ending: true}},
		"nothing heard, made to stop":      {func(*validity) {}, 5 * sec, want{ending: true, over: true}},
		"confirmed":                        {func(x *validity) { x.confirm(ack{sent: 2 * sec}, 0) }, 3 * sec, want{left: 3 * sec}},
		"answered late: counts from 2 s":   {func(x *validity) { x.confirm(ack{sent: 2 * sec}, 0) }, 5999 * time.Millisecond, want{left: time.Millisecond}},
		"an older answer takes nothing":    {func(x *validity) { x.confirm(ack{sent: 2 * sec}, 0); x.confirm(ack{sent: sec}, 0) }, 3 * sec, want{left: 3 * sec}},
		"replica lags behind the answer":   {func(x *validity) { x.confirm(ack{sent: 2 * sec, changed: 9}, 8) }, 3 * sec, want{left: sec}},
		"replica catches up":               {func(x *validity) { x.confirm(ack{sent: 2 * sec, changed: 9}, 8); x.cover(9) }, 3 * sec, want{left: 3 * sec}},
		"replica catches up too late":      {func(x *validity) { x.confirm(ack{sent: 2 * sec, changed: 9}, 8); x.advance(4 * sec); x.cover(9) }, 4500 * time.Millisecond, want{ending: true}},
		"one way: an answer after ending":  {func(x *validity) { x.advance(4 * sec); x.confirm(ack{sent: 3900 * time.Millisecond}, 0) }, 4500 * time.Millisecond, want{ending: true}},
		"one way: the end does not move":   {func(x *validity) { x.advance(4 * sec); x.confirm(ack{sent: 3900 * time.Millisecond}, 0) }, 5 * sec, want{ending: true, over: true}},
		"slept":                            {func(x *validity) { x.markResumed(2 * sec) }, 2 * sec, want{}},
		"slept, answer from before":        {func(x *validity) { x.markResumed(2 * sec); x.confirm(ack{sent: 1900 * time.Millisecond}, 0) }, 2 * sec, want{}},
		"slept, then confirmed":            {func(x *validity) { x.markResumed(2 * sec); x.confirm(ack{sent: 2 * sec}, 0) }, 2 * sec, want{left: 4 * sec}},
		"slept past the end":               {func(x *validity) { x.markResumed(30 * sec) }, 30 * sec, want{ending: true, over: true}},
		"slept past the end, an answer":    {func(x *validity) { x.markResumed(30 * sec); x.advance(30 * sec); x.confirm(ack{sent: 30 * sec}, 0) }, 30 * sec, want{ending: true, over: true}},
		"gone from the state":              {func(x *validity) { x.end(sec) }, sec, want{ending: true, over: true}},
		"gone, then an answer":             {func(x *validity) { x.end(sec); x.confirm(ack{sent: sec}, 0) }, sec, want{ending: true, over: true}},
		"lag: later answers stay in order": {func(x *validity) { x.confirm(ack{3 * sec, 12}, 8); x.confirm(ack{2 * sec, 9}, 8); x.cover(10) }, 3 * sec, want{left: 3 * sec}},
	} {
		t.Run(name, func(t *testing.T) {
			x := newValidity(testPolicy, 0)
			c.do(x)
			ending, over := x.advance(c.now)
			if got := (want{x.remaining(c.now), ending, over}); got != c.want {
				t.Errorf("at %v: %+v, want %+v", c.now, got, c.want)
			}
		})
	}
}

// A replica that lags forever uses bounded memory, and the acks that matter are kept.
func TestValidity_UncoveredIsBounded(t *testing.T) {
	x := newValidity(newValidityPolicy(60*sec, sec, sec), 0)
	for i := range 1000 {
		x.confirm(ack{sent: time.Duration(i+1) * time.Millisecond, changed: uint64(i + 10)}, 1)
	}
	if len(x.uncovered) > maxUncovered {
		t.Fatalf("%d answers kept, want at most %d", len(x.uncovered), maxUncovered)
	}
	if rev, ok := x.neededRevision(); !ok || rev != 10 {
		t.Errorf("waits for %d, %v; want the first, 10", rev, ok)
	}
	x.cover(2000)
	if x.sent != 1000*time.Millisecond {
		t.Errorf("counts from %v, want from the newest, 1s", x.sent)
	}
}

// For any two clock rates within 5%, the holder stops before the leader's deadline, which is
// one TTL on the leader's clock after the keep-alive arrived.
func TestValidity_RatesWithinMargin(t *testing.T) {
	for _, timing := range []struct{ ttl, margin time.Duration }{{10 * sec, sec}, {6 * sec, sec}, {2 * sec, 200 * time.Millisecond}, {60 * sec, sec}} {
		policy := newValidityPolicy(timing.ttl, timing.margin, 0)
		for range 10000 {
			holder := 0.975 + rand.Float64()*0.05
			leader := 0.975 + rand.Float64()*0.05
			flight := time.Duration(rand.Int64N(int64(time.Second)))
			outAt := float64(policy.validUntil(0)) / holder        // true time after sending
			freeAt := float64(flight) + float64(policy.ttl)/leader // true time after sending
			if outAt >= freeAt {
				t.Fatalf("T %v M %v: with rates %.3f and %.3f the holder is out at %v, the lease free at %v",
					policy.ttl, policy.margin, holder, leader, time.Duration(outAt), time.Duration(freeAt))
			}
		}
	}
}

// Only a keep-alive that was answered before a revocation says how long the grant stays exclusive.
func TestValidity_RemainingBeforeARevocation(t *testing.T) {
	x := newValidity(testPolicy, 0) // valid for 4 s
	x.confirm(ack{sent: sec, changed: 10}, 10)
	x.confirm(ack{sent: 2 * sec, changed: 10}, 10)
	x.confirm(ack{sent: 3 * sec, changed: 15}, 14) // it overtakes the log
	x.cover(15)
	for revision, want := range map[uint64]time.Duration{16: 4 * sec, 15: 3 * sec, 11: 3 * sec, 10: sec, 0: 0} {
		if got := x.remainingBefore(revision, 3*sec); got != want {
			t.Errorf("revoked at %d: %v, want %v", revision, got, want)
		}
	}
	for i := range 1000 {
		x.confirm(ack{sent: time.Duration(4+i) * sec, changed: uint64(20 + i)}, 2000)
	}
	if got := x.remainingBefore(15, 1003*sec); got != 0 || len(x.counted) > 4 {
		t.Errorf("much later: %v, from %d keep-alives", got, len(x.counted))
	}
	if x.markResumed(1003 * sec); x.remainingBefore(2000, 1003*sec) != 0 {
		t.Error("exclusive after a suspend")
	}
}

// A session that renews on time always has the validity that a run needs to start.
func TestValidityPolicy_MinValidity(t *testing.T) {
	for ttl, want := range map[time.Duration]time.Duration{10 * sec: 4500 * time.Millisecond, 2 * sec: 900 * time.Millisecond, 60 * sec: 27 * sec} {
		if got := newValidityPolicy(ttl, sec, sec).minValidity(); got != want {
			t.Errorf("TTL %v: got %v, want %v", ttl, got, want)
		}
	}
	if defaults, renew := newValidityPolicy(10*sec, sec, sec), 2*sec; defaults.minValidity() > defaults.stopAt(0)-renew {
		t.Error("a healthy session has too little")
	}
}
