package coordtest_test

// Every case in this file runs in a bubble, against both the fake and real nodes; see conform.

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

func TestConformanceSettings(t *testing.T) {
	conform(t, "defaults", func(e *env) {
		equal(e, "DrainTimeout", e.a.DrainTimeout(), 30*time.Second)
		equal(e, "KillTimeout", e.a.KillTimeout(), 5*time.Second)
		equal(e, "RenewInterval", e.a.RenewInterval(), 2*time.Second)
		equal(e, "distinct map keys", len(map[coord.Cluster]bool{e.a: true, e.b: true}), 2)
		equal(e, "instance IDs are equal", e.a.InstanceID() == e.b.InstanceID(), false)

		// Package coord looks for these two optional methods.
		if c, ok := e.a.(interface{ HeldUp() time.Duration }); ok {
			equal(e, "HeldUp", c.HeldUp(), 0)
		}
		_, ok := e.a.(interface{ Exit(code int) })
		equal(e, "overrides process exit", ok, false)
	})
}

func TestConformanceSessions(t *testing.T) {
	conform(t, "an instance has one session", func(e *env) {
		s, ok := e.a.View().Instance(e.a.InstanceID())
		if !ok {
			e.Fatal("the instance is not in its own replica")
		}
		equal(e, "session of the instance", s.ID, e.session)
		equal(e, "TTL", s.TTL, 10*time.Second)
		equal(e, "second call of Session", e.sessionOf(e.a), e.session)
		equal(e, "b shares the session", e.sessionOf(e.b) == e.session, false)
	})
	conform(t, "renewals keep the session valid", func(e *env) {
		e.never(25*time.Second, "validity outside 6s to 8s", func() bool {
			left := e.a.Trusted(e.session)
			return left < 6*time.Second-slack || left > 8*time.Second
		})
		equal(e, "session gone", e.sessionGone(), false)
	})
	conform(t, "Confirm restores the full validity", func(e *env) {
		time.Sleep(time.Second)
		e.ok(e.a.Confirm(e.timeout(slack), e.session))
		equal(e, "Trusted", e.a.Trusted(e.session).Round(slack), 8*time.Second)
	})
	conform(t, "validity counts from the sending of the keep-alive", func(e *env) {
		e.delayReplication(200 * time.Millisecond)
		e.operator(&fsm.Acquire{Key: "k", SessionId: e.session})
		sent := time.Now()
		e.ok(e.a.Confirm(e.timeout(time.Second), e.session))
		_, ok := e.a.View().Lease("k")
		equal(e, "the replica has the grant after Confirm", ok, true)
		equal(e, "validity from sending", (time.Since(sent) + e.a.Trusted(e.session)).Round(slack), 8*time.Second)
	})
	conform(t, "a session of another instance counts as ended", func(e *env) {
		for _, id := range []string{e.sessionOf(e.b), "unknown"} {
			equal(e, "Trusted", e.a.Trusted(id), 0)
			equal(e, "ending", closed(e.a.SessionEnding(id))(), true)
			equal(e, "ended", closed(e.a.SessionEnded(id))(), true)
			e.fails("Confirm", e.a.Confirm(e.timeout(time.Second), id), fsm.ErrSessionExpired)
		}
	})
	conform(t, "a partition ends the session locally before the leader expires it", func(e *env) {
		e.hold("k")
		e.partition()
		e.after(8*time.Second, "ending", closed(e.a.SessionEnding(e.session)))
		equal(e, "Trusted", e.a.Trusted(e.session), 0)
		e.after(time.Second, "ended", closed(e.a.SessionEnded(e.session)))
		e.after(time.Second, "expiry", e.sessionGone)
		equal(e, "key free", e.free("k")(), true)
	})
	conform(t, "a short partition costs nothing", func(e *env) {
		e.partition()
		time.Sleep(4 * time.Second)
		e.heal()
		e.never(10*time.Second, "ending", closed(e.a.SessionEnding(e.session)))
	})
	conform(t, "Session and Confirm time out in a partition", func(e *env) {
		e.partition()
		time.Sleep(tick)
		e.fails("Confirm", e.a.Confirm(e.timeout(time.Second), e.session), fsm.ErrNoQuorum, context.DeadlineExceeded)
		<-e.a.SessionEnding(e.session)
		e.fails("Confirm when ending", e.a.Confirm(e.timeout(time.Second), e.session), fsm.ErrSessionExpired)
		_, err := e.a.Session(e.timeout(time.Second))
		e.fails("Session", err, fsm.ErrNoQuorum, context.DeadlineExceeded)
	})
	conform(t, "a new session opens after expiry", func(e *env) {
		instance := e.a.InstanceID()
		e.partition()
		e.within(11*time.Second, "expiry", e.sessionGone)
		e.heal()
		next := e.sessionOf(e.a)
		equal(e, "same session", next == e.session, false)
		equal(e, "new session valid", e.a.Trusted(next) > 0, true)
		equal(e, "old session", e.a.Trusted(e.session), 0)
		equal(e, "InstanceID", e.a.InstanceID(), instance)
	})
	conform(t, "a session that the cluster closed ends at once", func(e *env) {
		ending, ended := e.a.SessionEnding(e.session), e.a.SessionEnded(e.session)
		e.operator(&fsm.CloseSession{SessionId: e.session, Reason: fsm.CloseClosed})
		e.within(slack, "ending", closed(ending))
		e.within(slack, "ended", closed(ended))
		next, err := e.a.Session(e.timeout(slack))
		e.ok(err)
		equal(e, "same session", next == e.session, false)
	})
	conform(t, "an outstanding run does not delay the next session", func(e *env) {
		e.begin("k", e.hold("k"))
		e.operator(&fsm.CloseSession{SessionId: e.session, Reason: fsm.CloseClosed})
		e.within(3*time.Second, "ending", closed(e.a.SessionEnding(e.session)))
		equal(e, "same session", e.sessionOf(e.a) == e.session, false)
	})
	conform(t, "a lost session is renewed until its last run returns", func(e *env) {
		run := e.begin("k", e.hold("k"))
		e.loseQuorum()
		e.after(8*time.Second, "ending", closed(e.a.SessionEnding(e.session)))
		e.restoreQuorum()
		e.never(15*time.Second, "session gone", e.sessionGone)
		equal(e, "Trusted", e.a.Trusted(e.session), 0)
		equal(e, "ended", closed(e.a.SessionEnded(e.session))(), true)
		e.fails("Confirm", e.a.Confirm(e.timeout(time.Second), e.session), fsm.ErrSessionExpired)

		e.a.Returned(run)
		e.within(slack, "session gone", e.sessionGone)
		equal(e, "same session", e.sessionOf(e.a) == e.session, false)
	})
	conform(t, "a new leader gives every session a full TTL", func(e *env) {
		e.crash()
		e.loseQuorum()
		time.Sleep(12 * time.Second)
		e.restoreQuorum()
		e.never(9*time.Second, "expiry", e.sessionGone)
		e.within(time.Second+slack, "expiry", e.sessionGone)
	})
	conform(t, "a suspend voids the validity until the next confirmation", func(e *env) {
		e.partition()
		e.suspend()
		equal(e, "Trusted", e.a.Trusted(e.session), 0)
		_, err := e.a.Session(e.timeout(slack))
		equal(e, "Session failed", err != nil, true)
		e.heal()
		equal(e, "Session", e.sessionOf(e.a), e.session)
	})
	conform(t, "the session of a crashed instance expires after the TTL", func(e *env) {
		e.crash()
		e.after(10*time.Second, "expiry", e.sessionGone)
	})
	conform(t, "a start without a quorum opens one session", func(e *env) {
		e.loseQuorum()
		restarted := e.restart()
		time.Sleep(9 * time.Second)
		e.restoreQuorum()
		e.sessionOf(restarted)
		opened := 0
		events, _ := e.leaderView().Events(fsm.EventID{})
		for ev := range events {
			if ev.Type == fsm.EventSessionOpened && ev.Who.InstanceID == restarted.InstanceID() {
				opened++
			}
		}
		equal(e, "sessions opened", opened, 1)
	})
	conform(t, "a proven restart ends the former session", func(e *env) {
		e.hold("k")
		restarted := e.restart()
		e.sessionOf(restarted)
		equal(e, "former session gone", e.sessionGone(), true)
		equal(e, "key free", e.free("k")(), true)
		equal(e, "same instance", restarted.InstanceID() == e.a.InstanceID(), false)
	})
}

func TestConformanceSubmit(t *testing.T) {
	conform(t, "the replica has a command when Submit returns", func(e *env) {
		e.delayReplication(200 * time.Millisecond)
		res := e.submit(e.a, e.record())
		equal(e, "Total", res.Total, 1)
		equal(e, "executions in the replica", executions(e.a.View()), 1)
	})
	conform(t, "a refusal is a result", func(e *env) {
		e.hold("k")
		res, err := e.b.Submit(e.timeout(time.Second), &fsm.Acquire{Key: "k", SessionId: e.sessionOf(e.b)})
		e.ok(err)
		e.fails("result", fsm.ResultErr(res), fsm.ErrLeaseHeld)
	})
	conform(t, "a malformed command is an error", func(e *env) {
		_, err := e.a.Submit(e.timeout(time.Second), &fsm.Acquire{SessionId: e.session})
		e.fails("Submit", err, fsm.ErrInvalidArgument)
	})
	conform(t, "a canceled context sends nothing", func(e *env) {
		_, err := e.a.Submit(e.canceled(), e.record())
		e.fails("Submit", err, fsm.ErrNoQuorum)
		e.fails("Submit", err, context.Canceled)
		time.Sleep(time.Second)
		equal(e, "executions", executions(e.leaderView()), 0)
	})
	conform(t, "ErrNoQuorum means never applied", func(e *env) {
		e.loseQuorum()
		time.Sleep(3 * time.Second) // until a node has noticed that it has no leader
		_, err := e.a.Submit(e.timeout(time.Second), e.record())
		e.fails("Submit", err, fsm.ErrNoQuorum)
		e.fails("Submit", err, context.DeadlineExceeded)
		e.restoreQuorum()
		time.Sleep(3 * time.Second)
		equal(e, "executions", executions(e.leaderView()), 0)
	})
	conform(t, "a lost response is ErrUncertain", func(e *env) {
		e.dropResponses()
		_, err := e.a.Submit(e.timeout(time.Second), e.record())
		e.fails("Submit", err, fsm.ErrUncertain)
		e.fails("Submit", err, context.DeadlineExceeded)
		equal(e, "matches ErrNoQuorum", errors.Is(err, fsm.ErrNoQuorum), false)
		equal(e, "executions", executions(e.leaderView()), 1)
	})
	conform(t, "a retry after a lost response applies once", func(e *env) {
		e.dropResponses()
		time.AfterFunc(2*time.Second, e.restoreResponses)
		equal(e, "Total", e.submit(e.a, e.record()).Total, 1)
		equal(e, "executions", executions(e.leaderView()), 1)
	})
	conform(t, "Submit outlasts a partition", func(e *env) {
		e.partition()
		time.AfterFunc(2*time.Second, e.heal)
		equal(e, "Total", e.submit(e.a, e.record()).Total, 1)
		equal(e, "executions", executions(e.leaderView()), 1)
	})
}

func TestConformanceReads(t *testing.T) {
	conform(t, "Barrier waits for acknowledged writes", func(e *env) {
		e.delayReplication(200 * time.Millisecond)
		before := e.a.View()
		e.submit(e.b, e.record())
		equal(e, "executions before Barrier", executions(e.a.View()), 0)
		e.ok(e.a.Barrier(e.timeout(time.Second)))
		equal(e, "executions after Barrier", executions(e.a.View()), 1)
		equal(e, "executions in the earlier view", executions(before), 0)
	})
	conform(t, "Barrier times out while the replica is behind", func(e *env) {
		e.delayReplication(200 * time.Millisecond)
		e.submit(e.b, e.record())
		e.fails("Barrier", e.a.Barrier(e.timeout(50*time.Millisecond)), fsm.ErrNoQuorum, context.DeadlineExceeded)
	})
	conform(t, "a partitioned replica is stale until it heals", func(e *env) {
		wake, stop := e.a.Watch(fsm.JobTopic("job"))
		defer stop()
		e.partition()
		e.submit(e.b, e.record())
		e.fails("Barrier", e.a.Barrier(e.timeout(time.Second)), fsm.ErrNoQuorum, context.DeadlineExceeded)
		equal(e, "executions", executions(e.a.View()), 0)
		e.heal()
		e.within(3*time.Second, "wake-up", woken(wake))
		equal(e, "executions", executions(e.a.View()), 1)
	})
	conform(t, "a watch coalesces changes of its topics until stopped", func(e *env) {
		wake, stop := e.a.Watch(fsm.JobTopic("job"), fsm.LeaseTopic("k"))
		e.hold("other")
		e.never(slack, "wake-up for another topic", woken(wake))
		e.hold("k")
		e.within(slack, "wake-up for the lease", woken(wake))
		e.submit(e.a, e.record())
		e.submit(e.a, e.record())
		time.Sleep(tick)
		e.within(slack, "wake-up for the job", woken(wake))
		e.never(slack, "second wake-up", woken(wake))
		stop()
		stop()
		e.submit(e.a, e.record())
		e.never(slack, "wake-up after stop", woken(wake))
	})
}

// The leader, not the state machine, makes these transitions when their time has come.
func TestConformanceLeaderTimers(t *testing.T) {
	conform(t, "a revoked key is freed after the TTL", func(e *env) {
		e.operator(&fsm.Revoke{Key: "k", Token: e.hold("k")})
		e.after(10*time.Second, "key free", e.free("k"))
	})
	conform(t, "a new leader restarts the timer of a revoked key", func(e *env) {
		token := e.hold("k")
		e.begin("k", token) // keeps the session open even if it is lost
		e.operator(&fsm.Revoke{Key: "k", Token: token})
		e.loseQuorum()
		time.Sleep(4 * time.Second)
		e.restoreQuorum()
		e.never(9*time.Second, "key free", e.free("k"))
		e.within(time.Second+slack, "key free", e.free("k"))
	})
	conform(t, "a lock delay bars the key after expiry", func(e *env) {
		e.a.Claim("k", "h")
		e.submit(e.a, &fsm.Acquire{Key: "k", SessionId: e.session, Holder: "h", LockDelayMs: 3000})
		e.crash()
		e.within(11*time.Second, "expiry", e.sessionGone)
		e.after(3*time.Second, "key free", e.free("k"))
	})
	conform(t, "a minimum hold bars the key after a release", func(e *env) {
		l, err := coord.Acquire(e.timeout(time.Second), e.a, "k", coord.WithMinHold(7*time.Second))
		e.ok(err)
		time.Sleep(time.Second)
		e.ok(l.Release(e.timeout(slack)))
		_, err = coord.Acquire(e.timeout(time.Second), e.b, "k", coord.Try())
		e.fails("Acquire", err, fsm.ErrLeaseHeld)
		e.after(6*time.Second, "key free", e.free("k"))
	})
	conform(t, "pins and pauses expire", func(e *env) {
		hash, puts, err := fsm.NewCatalog([]fsm.Spec{{Key: "w"}})
		e.ok(err)
		e.operator(puts[0])
		e.operator(&fsm.PutGroup{Group: "g", CatalogHash: hash})
		e.submit(e.a, &fsm.JoinGroup{Group: "g", SessionId: e.session, All: true})
		e.operator(&fsm.SetPin{Group: "g", Workload: "w", InstanceId: e.a.InstanceID(), ExpiresInMs: 2000})
		e.operator(&fsm.SetPause{Group: "g", Workload: "w", Paused: true, ExpiresInMs: 3000})
		workload := func() fsm.Workload {
			g, _ := e.leaderView().Group("g")
			w, _ := g.Workload("w")
			return w
		}
		e.after(2*time.Second, "unpinned", func() bool { return workload().Pin == nil })
		e.after(time.Second, "resumed", func() bool { return workload().Pause == nil })
	})
}

func TestConformanceRuns(t *testing.T) {
	conform(t, "a key has one run until Returned", func(e *env) {
		first := e.begin("k", 1)
		e.a.Started(first)
		e.a.Stopping(first)
		e.a.Stuck(first, "stack")
		e.a.Finished(first)
		_, err := e.a.Begin(e.timeout(time.Second), "k", 2)
		e.fails("second Begin", err, context.DeadlineExceeded)

		start := time.Now()
		time.AfterFunc(500*time.Millisecond, func() { e.a.Returned(first) })
		second := e.begin("k", 2)
		equal(e, "wait", time.Since(start), 500*time.Millisecond)

		e.a.Returned(first) // must not free the key for a third run
		_, err = e.a.Begin(e.timeout(time.Second), "k", 3)
		e.fails("third Begin", err, context.DeadlineExceeded)
		equal(e, "same run", second == first, false)
	})
	conform(t, "exclusion is per key and per process", func(e *env) {
		e.begin("k", 1)
		e.begin("other", 2)
		_, err := e.b.Begin(e.timeout(time.Second), "k", 3)
		e.ok(err)
	})
	conform(t, "exclusion outlasts the session", func(e *env) {
		e.begin("k", e.hold("k"))
		e.operator(&fsm.CloseSession{SessionId: e.session, Reason: fsm.CloseClosed})
		_, err := e.a.Begin(e.timeout(5*time.Second), "k", 2)
		e.fails("Begin", err, context.DeadlineExceeded)
	})
	conform(t, "Begin returns the cause of a canceled context", func(e *env) {
		cause := errors.New("cause")
		ctx, cancel := context.WithCancelCause(e.Context())
		cancel(cause)
		_, err := e.a.Begin(ctx, "k", 1)
		e.fails("Begin", err, cause)
		equal(e, "outstanding runs", len(e.runs()), 0)
	})
	conform(t, "reports show in the list of runs", func(e *env) {
		want := func(runs ...run) {
			e.Helper()
			if got := e.runs(); !slices.Equal(got, runs) {
				e.Errorf("runs = %+v, want %+v", got, runs)
			}
		}
		e.begin("z", 7)
		e.begin("y", 8)
		want(run{id: 1, key: "z", token: 7}, run{id: 2, key: "y", token: 8})
		e.a.Stopping(1)
		e.a.Stuck(2, "stack")
		want(run{id: 1, key: "z", token: 7, stopping: true}, run{id: 2, key: "y", token: 8, stuck: true, stack: "stack"})
		e.a.Returned(1)
		e.a.Returned(2)
		want()

		// Reports about a run that has returned are ignored.
		e.a.Started(1)
		e.a.Finished(1)
		e.a.Stopping(1)
		e.a.Stuck(1, "stack")
		want()
	})
}

func TestConformanceUnclaimedGrants(t *testing.T) {
	conform(t, "an unclaimed grant is released after a second", func(e *env) {
		e.a.Claim("k", "another holder")
		e.a.Claim("another key", "h")
		e.b.Claim("k", "h")
		e.acquire("k")
		e.after(time.Second, "key free", e.free("k"))
	})
	conform(t, "a grant is kept until its last claim is dropped", func(e *env) {
		first, second := e.a.Claim("k", "h"), e.a.Claim("k", "h")
		e.acquire("k")
		first()
		first()
		e.never(3*time.Second, "key free", e.free("k"))
		second()
		e.after(time.Second, "key free", e.free("k"))
	})
	conform(t, "a slot is kept by a claim on its key, or by its run", func(e *env) {
		slot := func(holder string) *fsm.Result {
			return e.submit(e.a, &fsm.Acquire{Key: "k", SessionId: e.session, Holder: holder, Limit: 3})
		}
		drop := e.a.Claim("k", "claimed")
		slot("claimed")
		run := e.begin("k#1", slot("running").Token)
		slot("unclaimed")
		e.after(time.Second, "slot 2 free", e.free("k#2"))
		e.never(2*time.Second, "slot 0 free", e.free("k#0"))
		drop()
		e.after(time.Second, "slot 0 free", e.free("k#0"))
		equal(e, "slot 1 free", e.free("k#1")(), false)
		e.a.Returned(run)
		e.after(time.Second, "slot 1 free", e.free("k#1"))
	})
	conform(t, "a late claim keeps the grant", func(e *env) {
		e.acquire("k")
		time.Sleep(500 * time.Millisecond)
		e.a.Claim("k", "h")
		e.never(3*time.Second, "key free", e.free("k"))
	})
	conform(t, "a grant is kept until its run returns", func(e *env) {
		run := e.begin("k", e.acquire("k"))
		e.never(3*time.Second, "key free", e.free("k"))
		e.a.Returned(run)
		e.after(time.Second, "key free", e.free("k"))
	})
	conform(t, "a run under another token does not keep the grant", func(e *env) {
		e.begin("k", e.acquire("k")+1)
		e.after(time.Second, "key free", e.free("k"))
	})
	conform(t, "each grant has its own second", func(e *env) {
		token := e.acquire("k")
		time.Sleep(500 * time.Millisecond)
		e.submit(e.a, &fsm.Release{Key: "k", Token: token, SessionId: e.session})
		e.acquire("k")
		e.after(time.Second, "key free", e.free("k"))
	})
	conform(t, "Begin waits for a release that may be applied", func(e *env) {
		token := e.acquire("k")
		e.partition()
		time.Sleep(1500 * time.Millisecond)
		e.a.Claim("k", "h")
		_, err := e.a.Begin(e.timeout(3*time.Second), "k", token)
		e.fails("Begin", err, context.DeadlineExceeded)
		e.heal()
		_, err = e.a.Begin(e.timeout(3*time.Second), "k", token)
		e.ok(err)
		_, held := e.a.View().Lease("k")
		equal(e, "held after Begin", held, false)
	})
	conform(t, "the release is retried after a partition", func(e *env) {
		e.acquire("k")
		e.partition()
		time.Sleep(4 * time.Second)
		e.heal()
		e.within(3*time.Second, "key free", e.free("k"))
		equal(e, "session gone", e.sessionGone(), false)
	})
}

func TestConformanceDrainAndCordon(t *testing.T) {
	mark := func(e *env, m fsmpb.Mark, expiresIn time.Duration) {
		e.Helper()
		e.operator(&fsm.MarkInstance{InstanceId: e.a.InstanceID(), Mark: m, ExpiresInMs: expiresIn.Milliseconds()})
	}
	conform(t, "drain and undrain wake the instance topic", func(e *env) {
		wake, stop := e.a.Watch(fsm.InstanceTopic(e.a.InstanceID()))
		defer stop()
		equal(e, "Draining", e.a.Draining(), false)
		mark(e, fsm.MarkDrain, 0)
		e.within(slack, "wake-up", woken(wake))
		equal(e, "Draining", e.a.Draining(), true)
		equal(e, "b Draining", e.b.Draining(), false)
		equal(e, "Closing", closed(e.a.Closing())(), false)
		mark(e, fsm.MarkUndrain, 0)
		e.within(slack, "wake-up", woken(wake))
		equal(e, "Draining", e.a.Draining(), false)
	})
	conform(t, "a cordon is not a drain", func(e *env) {
		mark(e, fsm.MarkCordon, 0)
		e.within(slack, "cordoned", e.cordoned)
		equal(e, "Draining", e.a.Draining(), false)
	})
	conform(t, "marks expire", func(e *env) {
		mark(e, fsm.MarkDrain, 2*time.Second)
		mark(e, fsm.MarkCordon, 3*time.Second)
		e.ok(e.a.Barrier(e.timeout(slack)))
		e.after(2*time.Second, "undrained", not(e.a.Draining))
		e.after(time.Second, "uncordoned", not(e.cordoned))
	})
	conform(t, "setting a mark again replaces its expiry", func(e *env) {
		mark(e, fsm.MarkDrain, time.Second)
		mark(e, fsm.MarkDrain, 0)
		e.ok(e.a.Barrier(e.timeout(slack)))
		e.never(3*time.Second, "undrained", not(e.a.Draining))
	})
	conform(t, "marks carry over to the next session", func(e *env) {
		mark(e, fsm.MarkDrain, 0)
		e.partition()
		mark(e, fsm.MarkCordon, 0) // a learns of this one only after its session has ended
		e.within(11*time.Second, "expiry", e.sessionGone)
		e.heal()
		e.sessionOf(e.a)
		equal(e, "Draining", e.a.Draining(), true)
		equal(e, "cordoned", e.cordoned(), true)
	})
}

func TestConformanceClosing(t *testing.T) {
	conform(t, "a leaving instance drains and keeps its session for its runs", func(e *env) {
		run := e.begin("k", e.hold("k"))
		e.leave()
		e.within(slack, "Closing", closed(e.a.Closing()))
		equal(e, "Draining", e.a.Draining(), true)
		e.within(slack, "drain mark at b", func() bool {
			s, ok := e.b.View().Instance(e.a.InstanceID())
			return ok && s.Draining()
		})
		e.never(12*time.Second, "ending", closed(e.a.SessionEnding(e.session)))
		e.submit(e.a, e.record())

		e.a.Returned(run)
		e.within(slack, "session gone", e.sessionGone)
		equal(e, "key free", e.free("k")(), true)
	})
	conform(t, "runs begin until a leaving instance is idle", func(e *env) {
		token := e.hold("periodic")
		last := e.begin("k", e.hold("k"))
		e.leave()
		time.Sleep(slack)
		e.a.Returned(e.begin("periodic", token))

		e.delayReplication(slack)
		e.a.Returned(last)
		time.Sleep(tick)
		_, held := e.a.View().Lease("periodic")
		equal(e, "held in the replica", held, true)
		_, err := e.a.Begin(e.timeout(time.Second), "periodic", token)
		e.fails("Begin", err, fsm.ErrClosing)
	})
	conform(t, "an instance that has left opens no session", func(e *env) {
		e.leave()
		e.within(slack, "ended", closed(e.a.SessionEnded(e.session)))
		_, err := e.a.Session(e.timeout(time.Second))
		e.fails("Session", err, fsm.ErrClosing)
		e.never(3*time.Second, "new session", func() bool {
			_, ok := e.leaderView().Instance(e.a.InstanceID())
			return ok
		})
	})
	conform(t, "a partitioned instance drains without the leader", func(e *env) {
		e.begin("k", e.hold("k"))
		e.partition()
		e.leave()
		e.within(slack, "Draining", e.a.Draining)
		e.never(time.Second, "drain mark at the leader", func() bool {
			s, _ := e.leaderView().Session(e.session)
			return s.Draining()
		})
	})
}
