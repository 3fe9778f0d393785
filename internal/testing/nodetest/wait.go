package nodetest

import (
	"context"
	"time"

	"github.com/miwnode/miwnode/node"
)

// poll is the interval at which conditions are checked, in simulated time.
const poll = 5 * time.Millisecond

// Until waits until ok returns true, and fails the test if that takes longer than limit.
func (c *Cluster) Until(limit time.Duration, what string, ok func() bool) {
	c.t.Helper()
	for end := time.Now().Add(limit); !ok(); time.Sleep(poll) {
		if time.Now().After(end) {
			c.t.Fatalf("not within %v: %s\n%s", limit, what, c.Describe())
		}
	}
}

// Leader returns the index of the leader, or -1. If several nodes claim leadership, it returns
// the one with the newest term.
func (c *Cluster) Leader() int {
	leader, term := -1, uint64(0)
	for i := range c.Len() {
		if !c.Running(i) {
			continue
		}
		if s := c.Node(i).Status(); s.Role == node.RoleLeader && s.Term > term {
			leader, term = i, s.Term
		}
	}
	return leader
}

// WaitLeader waits for a leader that is ready, and returns its index.
func (c *Cluster) WaitLeader() int {
	c.t.Helper()
	leader := -1
	c.Until(DefaultWait, "a leader", func() bool {
		leader = c.Leader()
		return leader >= 0 && c.Node(leader).MemberErr() == nil
	})
	return leader
}

// WaitReady waits until the given nodes, or by default all running nodes, are ready.
func (c *Cluster) WaitReady(nodes ...int) {
	c.t.Helper()
	if len(nodes) == 0 {
		for i := range c.Len() {
			if c.Running(i) {
				nodes = append(nodes, i)
			}
		}
	}
	for _, i := range nodes {
		c.Until(DefaultWait, "a ready node", func() bool { return c.Node(i).ReadyErr() == nil })
	}
}

// WaitVoters waits until the leader's configuration has the given number of voters.
func (c *Cluster) WaitVoters(voters int) {
	c.t.Helper()
	c.Until(DefaultWait, "the voters", func() bool {
		l := c.Leader()
		return l >= 0 && c.Node(l).Status().Quorum.Voters == voters
	})
}

// WaitRevision waits until node i has applied the revision.
func (c *Cluster) WaitRevision(i int, revision uint64) {
	c.t.Helper()
	c.Until(DefaultWait, "a revision", func() bool { return c.Node(i).View().Revision() >= revision })
}

// Converge waits until there is a leader and all running nodes have its revision.
func (c *Cluster) Converge() {
	c.t.Helper()
	c.Until(DefaultWait, "equal revisions", func() bool {
		l := c.Leader()
		if l < 0 {
			return false
		}
		want := c.Node(l).View().Revision()
		for i := range c.Len() {
			if c.Running(i) && c.Node(i).View().Revision() != want {
				return false
			}
		}
		return true
	})
}

// Context returns a context that is done after d of simulated time, or when the test ends.
func (c *Cluster) Context(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	c.t.Cleanup(cancel)
	return ctx
}
