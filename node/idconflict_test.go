package node_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/sweep"
	"github.com/miwnode/miwnode/node"
)

func addrOf(c *nodetest.Cluster, i int) string { return c.Net.Host(c.Host(i)).IP() + ":7400" }

// wantDuplicate expects newcomer to exit with an error that names both addresses.
func wantDuplicate(t *testing.T, c *nodetest.Cluster, newcomer, original int) {
	t.Helper()
	c.Until(5*time.Second, "the duplicate to exit", func() bool { return !c.Running(newcomer) })
	err := c.Err(newcomer)
	for _, want := range []string{addrOf(c, original), c.Config(newcomer).Bind, "another --id"} {
		if !errors.Is(err, node.ErrDuplicateID) || !strings.Contains(err.Error(), want) {
			t.Errorf("Run returned %v, want ErrDuplicateID with %q", err, want)
		}
	}
}

func TestDuplicateID(t *testing.T) {
	t.Parallel()
	var cases sweep.Cases
	defer cases.Finish()
	for _, role := range []string{"leader", "follower", "learner"} {
		for _, tt := range []struct {
			dir, via string
			cut      bool // the newcomer cannot reach the original
		}{
			{"empty", "leader", false},
			{"empty", "original", false},
			{"empty", "other", true},
			{"empty", "same port", false},
			{"copy", "other", false},
			{"copy", "other", true},
		} {
			cases.Add([]any{role, tt}, func() {
				t.Run(fmt.Sprintf("%s/%s via %s cut %t", role, tt.dir, tt.via, tt.cut), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						var edit func(*node.Config)
						c := nodetest.New(t, nodetest.Config{Nodes: 4, Voters: 3, Edit: func(i int, cfg *node.Config) {
							if named(i, cfg); i == 4 {
								edit(cfg)
							}
						}})
						c.WaitReady()
						leader := c.WaitLeader()
						nodes := map[string]int{"leader": leader, "follower": (leader + 1) % 3, "other": (leader + 2) % 3, "learner": 3}
						original, newcomer, moved := nodes[role], c.AddIdle(), tt.dir == "copy"
						nodes["original"] = original
						id := c.Node(original).ID()
						edit = func(cfg *node.Config) {
							cfg.ID, cfg.Moved, cfg.Join = id, moved, []string{addrOf(c, nodes[tt.via])}
							if tt.via == "same port" {
								cfg.Network, cfg.Bind = c.Net.Host(c.Host(original)), addrOf(c, original)
							}
						}
						acquire(t, c, original, "k")
						time.Sleep(2 * time.Second)
						synctest.Wait()
						if moved {
							must(t, os.CopyFS(c.Dir(newcomer), os.DirFS(c.Dir(original))))
						}
						if tt.cut {
							c.Cut(newcomer, original)
						}
						events := fmt.Sprint(memberEvents(c, leader, id))
						for range 3 { // each start has a higher boot number
							c.Start(newcomer)
							wantDuplicate(t, c, newcomer, original)
						}
						if moved {
							moved = false
							if err := c.TryStart(newcomer); !errors.Is(err, node.ErrDataDirCopied) {
								t.Errorf("start of the refused copy without Moved: %v", err)
							}
						}

						time.Sleep(12 * time.Second) // more than the session TTL
						must(t, c.Node(original).ReadyErr())
						if got := fmt.Sprint(memberEvents(c, leader, id)); got != events || c.Leader() != leader || holderOf(c, leader, "k") != original {
							t.Errorf("the original was affected: events %s, holder %d\n%s", got, holderOf(c, leader, "k"), c.Describe())
						}
						c.Restart(original)
						c.WaitReady()
						c.Crash(nodes["other"]) // an original that votes is now needed for a quorum
						c.WaitLeader()
						acquire(t, c, original, "after")
					})
				})
			})
		}
	}
}

// A node whose old address drops all packets is back without a long timeout.
func TestDuplicateID_OriginalIsDead(t *testing.T) {
	t.Parallel()
	for _, wiped := range []bool{false, true} {
		t.Run(fmt.Sprint("wiped ", wiped), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := nodetest.New(t, nodetest.Config{Edit: named})
				c.WaitReady()
				i := (c.WaitLeader() + 1) % 3
				time.Sleep(2 * time.Second)
				c.Crash(i)
				if wiped {
					c.Wipe(i)
				}
				c.Move(i)
				start := time.Now()
				c.Start(i)
				c.Until(2*time.Second, "the node to be ready", func() bool { return c.Node(i).ReadyErr() == nil })
				t.Logf("ready after %v", time.Since(start))
				c.WaitVoters(3)
			})
		})
	}
}

// bootstrapping returns an idle cluster of n0, n1 and n2 in which node 3 also has
// the ID n1. Each node joins through the nodes that via lists for it.
func bootstrapping(t *testing.T, via [4][]int) *nodetest.Cluster {
	var c *nodetest.Cluster
	c = nodetest.New(t, nodetest.Config{Nodes: 4, Expect: 3, Idle: true, Edit: func(i int, cfg *node.Config) {
		cfg.ID, cfg.BootstrapExpect, cfg.Join = []string{"n0", "n1", "n2", "n1"}[i], 3, nil
		for _, j := range via[i] {
			cfg.Join = append(cfg.Join, addrOf(c, j))
		}
	}})
	return c
}

func TestDuplicateID_BeforeBootstrap(t *testing.T) {
	t.Parallel()
	for name, via := range map[string][4][]int{
		"via another node": {{1}, {0}, {0}, {0}},
		"via the original": {{1}, {0}, {0}, {1}},
		"all list all":     {{1, 2, 3}, {0, 2, 3}, {0, 1, 3}, {0, 1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := bootstrapping(t, via)
				c.Start(0)
				c.Start(1)
				time.Sleep(time.Second)
				for range 3 {
					c.Start(3)
					wantDuplicate(t, c, 3, 1)
				}
				c.Start(2)
				c.WaitReady(0, 1, 2)
			})
		})
	}
}

// The duplicate is accepted while the original is down. Its higher boot number
// must not count once it is gone.
func TestDuplicateID_GoneBeforeBootstrap(t *testing.T) {
	t.Parallel()
	for name, met := range map[string]int{"initiator met it": 0, "other node met it": 2} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := bootstrapping(t, [4][]int{{1}, {0}, {0}, {met}})
				c.Start(1)
				time.Sleep(time.Second)
				c.Crash(1)
				c.Start(met)
				c.Start(3)
				time.Sleep(time.Second)
				c.Crash(3)
				time.Sleep(10 * time.Second)
				c.Start(1)
				c.Start(2 - met)
				c.WaitReady(0, 1, 2)
				c.Crash(0) // n1 and n2 must reach each other
				c.WaitLeader()
				acquire(t, c, 1, "k")
				acquire(t, c, 2, "l")
			})
		})
	}
}
