package attention

import (
	"fmt"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

const crashedThrice = ": its holder crashed or lost its session 3 times in a row, last on app"

// restart ends the client's session, and opens that of a new instance.
func (c *cluster) restart(reason fsm.EndReason) {
	c.Helper()
	c.apply(&fsm.CloseSession{SessionId: sessionID, Reason: fsmpb.EndReason(reason)})
	c.apply(&fsm.OpenSession{SessionId: sessionID, TtlMs: 10_000, InstanceId: fmt.Sprint("i", c.index), Name: "app"})
}

// assign gives the workload g/0 to the client, and returns its token.
func (c *cluster) assign() uint64 {
	c.Helper()
	s, _ := c.state.View().Session(sessionID)
	c.apply(&fsm.JoinGroup{Group: "g", SessionId: sessionID, All: true, Embedded: true})
	c.acquire(fsm.PlannerKey("g"))
	c.apply(&fsm.MoveWorkload{Group: "g", Workload: "0", ToInstance: s.InstanceID})
	l, _ := c.state.View().Lease("g/0")
	return l.Token
}

func TestTracker_RepeatedCrashes(t *testing.T) {
	for name, tt := range map[string]struct {
		skew      time.Duration
		down      int // seconds before each grant
		restarted bool
	}{"peer": {}, "wrong clock": {skew: time.Hour}, "slow restarts": {down: 300}, "restarted node": {restarted: true}} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			c.skew = tt.skew
			for range 3 {
				c.after(tt.down).acquire("k")
				c.after(2).want()
				c.restart(fsm.EndCrashed)
			}
			c.acquire("k")
			if tt.restarted {
				c.tracker = NewTracker()
			}
			c.after(1).want("failing k" + crashedThrice)
			c.after(58).want("failing k" + crashedThrice)
			c.after(2).want()
			c.restart(fsm.EndCrashed)
			c.after(1).want()
		})
	}
}

func TestTracker_IgnoresDeploysAndIsolatedCrashes(t *testing.T) {
	for _, tt := range []struct {
		seconds int
		ends    [2]fsm.EndReason
	}{
		{2, [2]fsm.EndReason{fsm.EndClosed, fsm.EndClosed}},
		{2, [2]fsm.EndReason{fsm.EndClosed, fsm.EndCrashed}},
		{61, [2]fsm.EndReason{fsm.EndCrashed, fsm.EndCrashed}},
	} {
		c := newCluster(t)
		for i := range 6 {
			c.acquire("k")
			c.after(tt.seconds).restart(tt.ends[i%2])
			c.after(1).want()
		}
		c.tracker = NewTracker()
		c.after(1).want()
	}
}

func TestTracker_CrashingWorkloadIsListedUntilPaused(t *testing.T) {
	c := newCluster(t)
	c.putGroups(1, "g")
	for range 3 {
		c.assign()
		c.restart(fsm.EndCrashed)
	}
	c.after(1).want("failing g/0" + crashedThrice)
	c.apply(&fsm.SetPause{Group: "g", Workload: "0", Paused: true})
	c.after(1).want()
}

func TestTracker_BoundsCrashedKeys(t *testing.T) {
	c := newCluster(t)
	for i := range maxKeys + 1 {
		c.acquire(fmt.Sprint(i))
	}
	c.restart(fsm.EndCrashed)
	w := c.after(1).tracker.leases.crashed
	if len(w) != maxKeys {
		t.Errorf("%d keys are followed", len(w))
	}
	if c.after(60); len(w) != 0 {
		t.Errorf("%d keys are followed after a minute", len(w))
	}
}

func TestTracker_NamesAFailedInstanceThatIsGone(t *testing.T) {
	c := newCluster(t)
	c.putGroups(1, "g")
	c.apply(&fsm.Release{Key: "g/0", Token: c.assign(), SessionId: sessionID, Failure: "error"})
	for range 2 {
		c.restart(fsm.EndClosed)
		c.assign()
		c.after(1).want("failing g/0: it failed on app: error")
	}
}
