package node_test

import (
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// A drain or cordon stays in effect when the instance's session is lost and another is opened,
// and the instance is granted nothing in between.
func TestSession_MarksOutliveIt(t *testing.T) {
	t.Parallel()
	const reason = "its disk fails"
	for _, tc := range []struct {
		name    string
		before  []fsmpb.Mark // set through the leader before the fault
		cutOff  []fsmpb.Mark // set while the node is disconnected
		suspend bool         // suspend the host; otherwise disconnect the node until its session expires
		drained bool
		cordon  bool
	}{
		{name: "drained and cut off", before: []fsmpb.Mark{fsm.MarkDrain}, drained: true},
		{name: "cordoned and cut off", before: []fsmpb.Mark{fsm.MarkCordon}, cordon: true},
		{name: "drained and asleep", before: []fsmpb.Mark{fsm.MarkDrain}, suspend: true, drained: true},
		{name: "marked while it was cut off", cutOff: []fsmpb.Mark{fsm.MarkDrain, fsm.MarkCordon}, drained: true, cordon: true},
		{name: "drained, and undrained while it was cut off", before: []fsmpb.Mark{fsm.MarkDrain}, cutOff: []fsmpb.Mark{fsm.MarkUndrain}},
		{name: "never marked"},
	} {
		bubble(t, tc.name, nodetest.Config{Seed: 7}, func(t *testing.T, c *nodetest.Cluster) {
			c.WaitReady()
			leader := c.WaitLeader()
			victim := (leader + 1) % 3
			id := c.Node(victim).InstanceID()
			mark := func(m fsmpb.Mark) {
				res, err := c.Node(leader).Submit(c.Context(2*time.Second), &fsm.MarkInstance{InstanceId: id, Mark: m, By: "op", Reason: reason})
				if err == nil {
					err = fsm.ResultErr(res)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			session, err := c.Node(victim).Session(c.Context(2 * time.Second))
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range tc.before {
				mark(m)
			}
			lost := func() bool { _, live := c.Node(leader).View().Session(session); return !live }
			if tc.suspend {
				c.Clock(victim).Suspend(30 * time.Second)
			} else {
				c.Isolate(victim)
				for _, m := range tc.cutOff {
					mark(m)
				}
				c.Until(30*time.Second, "its session has expired", lost)
				c.Rejoin(victim)
			}
			var next string
			c.Until(30*time.Second, "another session", func() bool {
				next, err = c.Node(victim).Session(c.Context(time.Second))
				return err == nil && next != session
			})
			// The session is already marked when it is first returned.
			s, live := c.Node(victim).View().Session(next)
			if !live {
				t.Fatal("the new session is not live")
			}
			if s.Draining() != tc.drained || s.Cordoned() != tc.cordon {
				t.Errorf("draining %t, cordoned %t; want %t, %t", s.Draining(), s.Cordoned(), tc.drained, tc.cordon)
			}
			for _, m := range []*fsm.Mark{s.Drain, s.Cordon} {
				if m != nil && (m.By != "op" || m.Reason != reason) {
					t.Errorf("the mark is by %q because %q", m.By, m.Reason)
				}
			}
		})
	}
}

// An undrain of a session that has just opened is not undone by the previous session's drain.
func TestSession_UndrainedAsItOpens(t *testing.T) {
	t.Parallel()
	for name, cut := range map[string]bool{"answered": false, "cut off before the answer": true} {
		bubble(t, name, nodetest.Config{Seed: 7}, func(t *testing.T, c *nodetest.Cluster) {
			c.WaitReady()
			at := c.WaitLeader()
			leader, victim := c.Node(at), (at+1)%3
			id := c.Node(victim).InstanceID()
			mark := func(m fsmpb.Mark) {
				if res, err := leader.Submit(c.Context(2*time.Second), &fsm.MarkInstance{InstanceId: id, Mark: m}); err != nil || res.Code != 0 {
					t.Fatal(res, err)
				}
			}
			live := func() bool { _, live := leader.View().Instance(id); return live }
			c.Until(time.Minute, "a session", live)
			mark(fsm.MarkDrain)
			c.Isolate(victim)
			c.Until(time.Minute, "its session has expired", func() bool { return !live() })
			c.Net.SetDefault(50*time.Millisecond, 0, 0)
			c.Rejoin(victim)
			c.Until(time.Minute, "another session", live)
			if cut {
				c.Isolate(victim)
			}
			mark(fsm.MarkUndrain)
			if cut {
				time.Sleep(35 * time.Second)
				c.Rejoin(victim)
			}
			time.Sleep(10 * time.Second) // in a bubble
			if s, live := leader.View().Instance(id); !live || s.Draining() {
				t.Errorf("the instance drains again, or is gone (live: %t)", live)
			}
		})
	}
}
