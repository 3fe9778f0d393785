package node_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// expectClocks checks how far each running node's time is ahead, and its warnings about clocks.
func expectClocks(t *testing.T, c *nodetest.Cluster, ahead time.Duration, want ...string) {
	t.Helper()
	for i := range c.Len() {
		if !c.Running(i) {
			continue
		}
		if now, known := c.Node(i).ClusterTime(); !known || (time.Until(now)-ahead).Abs() > 50*time.Millisecond {
			t.Errorf("the time of node %d is %v ahead (known: %v), want %v", i, time.Until(now), known, ahead)
		}
		got := slices.DeleteFunc(c.Node(i).Warnings(), func(w string) bool { return !strings.Contains(w, "clock") })
		if !slices.Equal(got, want) {
			t.Errorf("node %d warns %q, want %q", i, got, want)
		}
	}
}

func TestClusterTime_NamesWrongClock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 5})
		last := c.Add() // no other node compares its clock with this one
		c.WaitReady()
		for _, i := range []int{c.WaitLeader(), last} {
			c.Clock(i).StepWall(-2 * time.Hour)
			time.Sleep(8 * time.Second)
			expectClocks(t, c, 0, fmt.Sprintf("the clock of node %s is 2h0m0s behind the cluster's time; synchronize it", c.Node(i).ID()))
			c.Clock(i).StepWall(2 * time.Hour)
		}
		for i := range c.Len() {
			c.Clock(i).StepWall(time.Hour)
		}
		time.Sleep(8 * time.Second)
		expectClocks(t, c, time.Hour)
	})
}

func TestClusterTime_OneWrongAndOneDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{})
		time.Sleep(time.Second)
		c.Crash(2)
		c.Clock(0).StepWall(-time.Hour)
		for i := range 2 {
			c.Crash(i)
			c.Start(i)
			time.Sleep(10 * time.Second)
			expectClocks(t, c, 0, fmt.Sprintf("the clock of node %s is 1h0m0s behind the cluster's time; no majority of the clocks agrees, so check them all", c.Node(0).ID()))
		}
	})
}
