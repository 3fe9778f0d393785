package jepsen_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
)

// appPaused is the key of the singleton that the operator pauses.
const appPaused = "mail/sender"

// send is the work of appPaused.
func (r *appReplica) send(ctx context.Context, l *miwnode.Lease) error {
	defer r.beginDeclared(l).Stop()
	// The events do not depend on the stored pause, which a snapshot could have lost.
	paused := false
	for e := range r.p.n.View().RetainedEvents(fsm.EventID{}) {
		switch {
		case e.Key != appPaused:
		case e.Type == fsm.EventWorkloadPaused, e.Type == fsm.EventWorkloadResumed:
			paused = e.Type == fsm.EventWorkloadPaused
		case e.Type == fsm.EventLeaseGranted && e.Token == l.Token() && paused:
			r.record.fail(checkPauses, "%s started with token %d, which was granted during a pause", r.p.proc, l.Token())
		}
	}
	for r.work(ctx, l, 200*time.Millisecond) {
		r.record.advance(appPaused)
	}
	return context.Cause(ctx)
}

// setPause pauses appPaused for d, or resumes it if d is 0. It reports whether that was acknowledged.
func (a *appSim) setPause(d, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(a.ctx, timeout)
	defer cancel()
	return a.submit(ctx, &fsm.PauseSingleton{Key: appPaused, Paused: d > 0, ExpiresInMs: d.Milliseconds(), By: "operator"}) == nil
}

// pauseAtRandom pauses and resumes until the faults end. Every pause expires, because an uncertain one
// may be applied after its resume.
func (a *appSim) pauseAtRandom() {
	rng := rand.New(rand.NewPCG(uint64(a.cfg.seed), 0))
	upTo := func(ms int) time.Duration { return time.Duration(1+rng.IntN(ms)) * time.Millisecond }
	for sleeps(a.ctx, upTo(2000)) && !a.calm.Load() {
		if rng.IntN(2) == 0 {
			a.setPause(0, time.Second)
		} else if a.setPause(upTo(6000), time.Second) {
			a.record.count(countPauses)
		}
	}
}

// checkPause requires that a pause stops the singleton in a healed cluster, and that a resume starts it.
func (a *appSim) checkPause() {
	if !a.await(func() bool { return a.setPause(time.Hour, appRecovery) }) {
		a.record.fail(checkPauses, "the pause was refused\n%s", a.c.Describe())
		return
	}
	a.record.count(countPauses)
	sleeps(a.ctx, appTiming.SessionTTL)
	since := a.r.Now()
	ran := func() bool { return !slices.Contains(a.record.idleSince(since), appPaused) }
	if sleeps(a.ctx, time.Second); ran() {
		a.record.fail(checkPauses, "%s runs during its pause", appPaused)
	}
	if !a.await(func() bool { return a.setPause(0, appRecovery) }) || !a.await(ran) {
		a.record.fail(checkPauses, "%s does not run after its resume\n%s", appPaused, a.c.Describe())
	}
}
