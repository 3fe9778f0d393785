package attention

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

var (
	start     = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	sessionID = strings.Repeat("a", 32)
)

// cluster is a state with one client, and a Tracker that follows it.
type cluster struct {
	testing.TB
	state   *fsm.State
	tracker *Tracker
	index   uint64
	now     time.Duration
	skew    time.Duration // of the timestamps in the state
	peers   []Finding
	list    List
}

func newCluster(t testing.TB) *cluster {
	c := &cluster{TB: t, state: fsm.NewState(), tracker: NewTracker()}
	c.apply(&fsm.InitCluster{ClusterId: "c", Version: fsm.Version})
	c.apply(&fsm.OpenSession{SessionId: sessionID, TtlMs: 10_000, InstanceId: "i", Name: "app"})
	c.after(1)
	return c
}

func (c *cluster) apply(op fsm.Op) *fsm.Result {
	c.Helper()
	c.index++
	res := c.state.Apply(c.index, 1, &fsm.Batch{
		Stamp: start.Add(c.now + c.skew).UnixNano(), Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(op)}}},
	}).Proposals[0].Results[0]
	if err := fsm.ResultErr(res); err != nil {
		c.Fatalf("%T: %v", op, err)
	}
	return res
}

func (c *cluster) acquire(key string) uint64 {
	return c.apply(&fsm.Acquire{Key: key, SessionId: sessionID, Wait: true}).Token
}

func (c *cluster) run(key, failure string) {
	c.apply(&fsm.Release{Key: key, Token: c.acquire(key), SessionId: sessionID, Failure: failure})
}

func (c *cluster) putGroups(workloads int, names ...string) {
	specs := make([]fsm.Spec, workloads)
	for i := range specs {
		specs[i] = fsm.Spec{Key: fmt.Sprint(i), Weight: 1}
	}
	hash, parts, err := fsm.NewCatalog(specs)
	if err != nil {
		c.Fatal(err)
	}
	for _, part := range parts {
		c.apply(part)
	}
	for _, name := range names {
		c.apply(&fsm.PutGroup{Group: name, CatalogHash: hash, Settings: &fsm.GroupSettings{}})
	}
}

// after updates the Tracker for that many seconds.
func (c *cluster) after(seconds int) *cluster {
	for range seconds {
		c.now += Interval
		c.list = c.tracker.Update(Facts{View: c.state.View(), Now: start.Add(c.now), StopTimeout: 35 * time.Second}, c.now, nil, c.peers)
	}
	return c
}

func (c *cluster) want(want ...string) {
	c.Helper()
	var got []string
	for _, item := range c.list.Items {
		got = append(got, fmt.Sprint(item.Kind, " ", item.Key, ": ", item.Text()))
	}
	if !slices.Equal(got, want) {
		c.Fatalf("at %v the list is %q, want %q", c.now, got, want)
	}
}

func TestTracker_FailuresIgnoreTheLeadersClock(t *testing.T) {
	for _, skew := range []time.Duration{0, -2 * time.Hour, 2 * time.Hour} {
		c := newCluster(t)
		c.skew = skew
		c.run("k", "first")
		c.run("k", "stalled: no heartbeat for 2s")
		const entry = "stalled k: it failed 2 times in a row, last on app: stalled: no heartbeat for 2s"
		c.after(1).want(entry)
		if since := c.list.Items[0].Since; since.Sub(start).Abs() > 2*time.Second {
			t.Errorf("with a skew of %v it is listed since %v", skew, since)
		}
		c.after(30).acquire("k")
		c.after(60).want(entry)
		c.after(1).want()
	}
}

func TestTracker_FailureEndsWithASuccessAndSurvivesARestart(t *testing.T) {
	c := newCluster(t)
	c.run("old", "error")
	c.after(61).want()
	c.run("k", "error")
	c.tracker = NewTracker()
	c.after(1).want("failing k: it failed on app: error")
	c.run("k", "")
	c.after(1).want()
}

func TestTracker_WaitingClient(t *testing.T) {
	c := newCluster(t)
	c.apply(&fsm.MarkInstance{InstanceId: "i", Mark: fsm.MarkCordon})
	c.acquire("k")
	c.after(10).want()
	c.after(1).want("unowned k: every instance that wants it is draining, cordoned or unable to queue")
	c.apply(&fsm.BarGrants{BarMs: 1, Reason: "the cluster waits"})
	c.apply(&fsm.MarkInstance{InstanceId: "i", Mark: fsm.MarkUncordon})
	c.after(1).want("unowned k: the cluster waits and grants no lease")
	c.apply(&fsm.ResumeGrants{Term: 1})
	c.after(1).want()
}

func TestTracker_AddsAnEntryWhenItsKindChanges(t *testing.T) {
	c := newCluster(t)
	c.run("k", "stalled: no heartbeat for 2s")
	c.apply(&fsm.MarkInstance{InstanceId: "i", Mark: fsm.MarkCordon})
	c.acquire("k")
	for second := 1; second < 70; second++ {
		if added := c.after(1).list.Added[Unowned].Key == "k"; added != (second == 61) {
			t.Errorf("after %ds, added is %v", second, added)
		}
	}
}

func TestTracker_OutdatedReportOfUnownedWork(t *testing.T) {
	c := newCluster(t)
	c.acquire("held")
	c.peers = []Finding{{Kind: Unowned, Key: "free", Detail: "why"}, {Kind: Unowned, Key: "held", Detail: "why"}}
	for range reportTTL/Interval + 1 {
		c.after(1).want("unowned free: why")
	}
	c.after(4).want("unowned free: why", "unowned held: why") // the peer keeps reporting it
}

func TestTracker_Group(t *testing.T) {
	c := newCluster(t)
	c.putGroups(1, "g")
	c.after(11).want("unowned g/0: its group has no members")
	c.apply(&fsm.JoinGroup{Group: "g", SessionId: sessionID, All: true, Embedded: true})
	c.after(1).want("unowned g/0: its group has no planner")
	planner := fsm.PlannerKey("g")
	c.apply(&fsm.RecordJob{Key: planner, Token: c.acquire(planner), Outcome: OutcomeNoPlan, Detail: "panic\nstack"})
	c.after(1).want("unowned g/0: its group cannot be planned", "failing g: the group cannot be planned: panic")
	c.apply(&fsm.RecordJob{Key: planner, Token: c.acquire(planner)})
	c.apply(&fsm.MoveWorkload{Group: "g", Workload: "0", ToInstance: "i"})
	c.after(1).want()

	c.apply(&fsm.SetPause{Group: "g", Workload: "0", Paused: true})
	c.after(35).want()
	c.after(1).want("stuck g/0: its run on app was asked to stop and has not returned")
	l, _ := c.state.View().Lease("g/0")
	c.apply(&fsm.Release{Key: l.Key, Token: l.Token, SessionId: sessionID, Failure: "error"})
	c.after(20).want()
}

func TestTracker_FindsAStuckRunWhoseEventWasEvicted(t *testing.T) {
	c := newCluster(t)
	c.apply(&fsm.RecordStuck{Key: "k", Token: c.acquire("k"), SessionId: sessionID})
	for range fsm.EventRingSize / 2 {
		c.run("other", "")
	}
	c.after(1).want("stuck k: its run on app was asked to stop and has not returned")
}

func TestTracker_BoundsTheListAndCountsEverything(t *testing.T) {
	c := newCluster(t)
	c.putGroups(10_000, strings.Split("abcdefghijkl", "")...)
	c.run("z", "error")
	list := c.after(12).list
	if len(list.Items) != 100 || list.Items[99].Key != "z" || list.Counts != [Kinds]int{Unowned: 120_000, Failing: 1} {
		t.Errorf("%d items with the counts %v", len(list.Items), list.Counts)
	}
	if n := len(c.tracker.onsets); n > 1300 {
		t.Errorf("%d findings are tracked", n)
	}
}

func TestPeers_TheLowestIDReportsUntilItsReportExpires(t *testing.T) {
	var p Peers
	own := []Finding{{Kind: Refused, Key: "g"}}
	p.Put("b", 0, own)
	if a, c := p.ToReport("a", own), p.ToReport("c", own); len(a) != 1 || len(c) != 0 {
		t.Errorf("a reports %v, and c %v", a, c)
	}
	if kept, expired := p.Findings(6*time.Second), p.Findings(7*time.Second); len(kept) != 1 || len(expired) != 0 || len(p.ToReport("c", own)) != 1 {
		t.Errorf("the findings are %v after 6s and %v after 7s", kept, expired)
	}
}

// BenchmarkUpdate measures an update after a change of the state.
func BenchmarkUpdate(b *testing.B) {
	for _, size := range []struct{ leases, workloads int }{{500_000, 1}, {0, 10_000}} {
		b.Run(fmt.Sprintf("leases=%d/workloads=%d", size.leases, size.workloads), func(b *testing.B) {
			c := newCluster(b)
			c.putGroups(size.workloads, "g")
			for i := range size.leases {
				c.acquire(fmt.Sprint(i))
			}
			c.after(11)
			for b.Loop() {
				c.run("k", "")
				c.after(1)
			}
		})
	}
}
