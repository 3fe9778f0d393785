package node_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// These tests of replicas that return beside their replacements run in a bubble.

// succession is two clusters under one name: nodes 0 to 2, which have state and have served for
// minutes, and nodes 3 to 5.
type succession struct {
	*nodetest.Cluster
	t *testing.T
}

var formerNodes, laterNodes = []int{0, 1, 2}, []int{3, 4, 5}

func successionTest(t *testing.T, name string, edit func(int, *node.Config), f func(succession)) {
	cfg := deployment(6, 10*time.Second)
	base := cfg.Edit
	cfg.Timing = node.Timing{RaftTimeout: time.Second}
	cfg.Edit = func(i int, cfg *node.Config) {
		if base(i, cfg); edit != nil {
			edit(i, cfg)
		}
	}
	bubble(t, name, cfg, func(t *testing.T, c *nodetest.Cluster) {
		s := succession{c, t}
		s.serve(formerNodes)
		time.Sleep(4 * time.Minute) // far longer than the later cluster
		f(s)
	})
}

// serve makes the nodes the only listed ones, and stores a checkpoint that names the first.
func (s succession) serve(nodes []int) {
	deploy(s.Cluster, nodes...)
	s.WaitReady(nodes...)
	s.Until(time.Minute, "grants", func() bool { return s.Node(nodes[0]).View().Cluster().GrantBar == 0 })
	key := fmt.Sprint("state-", nodes[0])
	submit(s.t, s.Cluster, nodes[0], &fsm.PutCheckpoint{Key: key, Token: acquire(s.t, s.Cluster, nodes[0], key), Sequence: 1})
	time.Sleep(10 * time.Second)
}

func (s succession) crash(nodes []int) {
	for _, i := range nodes {
		s.Kill(i)
	}
	for _, i := range nodes {
		s.Crash(i)
	}
}

// wantWinner lists all the nodes, and waits until they are one cluster with the state of the first
// winner. The losers must have kept theirs.
func (s succession) wantWinner(winners, losers []int) {
	s.t.Helper()
	all := slices.Concat(winners, losers)
	key := fmt.Sprint("state-", winners[0]/3*3)
	lacks := func(i int) bool {
		if !s.Running(i) || hasLost(s.Node(i)) && !s.Config(i).Ephemeral && s.Node(i).Rejoin() == nil {
			return true
		}
		_, ok := s.Node(i).View().Checkpoint(key)
		return !ok || s.Node(i).ReadyErr() != nil
	}
	for end := time.Now().Add(2 * time.Minute); slices.ContainsFunc(all, lacks); time.Sleep(time.Second) {
		if deploy(s.Cluster, all...); time.Now().After(end) {
			s.t.Fatalf("not all nodes have %s\n%s", key, s.Describe())
		}
	}
	for _, i := range all {
		if _, err := os.Stat(filepath.Join(s.Dir(i), "former-cluster", "raft.db")); (err == nil) != slices.Contains(losers, i) {
			s.t.Errorf("the former state of node %d: %v", i, err)
		}
	}
}

func TestRival_ReturningReplicasJoinTheirReplacements(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for mode, edit := range map[string]func(int, *node.Config){
		"plain":        nil,
		"auto-recover": func(_ int, cfg *node.Config) { cfg.AutoRecover = recoverAfter },
	} {
		for count := 1; count <= 3; count++ {
			successionTest(t, fmt.Sprint(mode, "/", count, " return"), edit, func(s succession) {
				s.crash(formerNodes)
				s.serve(laterNodes)
				s.wantWinner(laterNodes, formerNodes[:count])
			})
		}
		successionTest(t, mode+"/they serve before they find the others", edit, func(s succession) {
			s.crash(formerNodes)
			s.serve(laterNodes)
			deploy(s.Cluster, formerNodes...)
			s.WaitReady(formerNodes...)
			time.Sleep(20 * time.Second)
			s.wantWinner(laterNodes, formerNodes)
		})
		successionTest(t, mode+"/the replacements were deployed again", edit, func(s succession) {
			s.crash(formerNodes)
			s.serve(laterNodes)
			for _, i := range laterNodes {
				must(s.t, s.Stop(i))
				s.Start(i)
				s.WaitReady(i)
			}
			s.wantWinner(laterNodes, formerNodes)
		})
		successionTest(t, mode+"/the replacements have restarted", edit, func(s succession) {
			s.crash(formerNodes)
			s.serve(laterNodes)
			s.crash(laterNodes)
			deploy(s.Cluster, laterNodes...)
			s.WaitReady(laterNodes...)
			s.wantWinner(laterNodes, formerNodes)
		})
	}
	recoveryTest(t, "a replacement had joined them", 3, func(t *testing.T, r *recovering) {
		time.Sleep(10 * time.Minute)
		r.loseDuringAdmission(3)
		r.replace()
		r.wantGrant(3)
		s := succession{r.Cluster, t}
		s.serve(laterNodes)
		s.wantWinner(laterNodes, formerNodes)
	})
	successionTest(t, "the last to stop returns", func(_ int, cfg *node.Config) { cfg.AutoRecover = recoverAfter }, func(s succession) {
		for _, i := range formerNodes {
			must(s.t, s.Stop(i))
		}
		s.serve(laterNodes)
		s.wantWinner(laterNodes, formerNodes[2:])
	})
}

func TestRival_OtherwiseTheLongerServiceWins(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	stoppedFirst := func(s succession) {
		s.crash(formerNodes)
		s.serve(laterNodes)
		s.wantWinner(formerNodes, laterNodes)
	}
	for name, persistent := range map[string][]int{"the former cluster": formerNodes, "the later cluster": laterNodes, "one former replica": {1}} {
		successionTest(t, name+" is persistent", func(i int, cfg *node.Config) { cfg.Ephemeral = !slices.Contains(persistent, i) }, stoppedFirst)
	}
	successionTest(t, "the former cluster was hidden", nil, func(s succession) {
		s.serve(laterNodes)
		s.wantWinner(formerNodes, laterNodes)
	})
	successionTest(t, "it stopped after the other had begun", nil, func(s succession) {
		s.serve(laterNodes)
		s.crash(formerNodes)
		s.wantWinner(formerNodes, laterNodes)
	})
	successionTest(t, "one of its replicas stopped before", nil, func(s succession) {
		s.Crash(2)
		s.serve(laterNodes)
		s.wantWinner(formerNodes, laterNodes)
	})
	successionTest(t, "it resumed after the other had stopped", nil, func(s succession) {
		s.crash(formerNodes)
		s.serve(laterNodes)
		s.crash(laterNodes)
		deploy(s.Cluster, formerNodes...)
		s.WaitReady(formerNodes...)
		time.Sleep(10 * time.Second)
		s.wantWinner(formerNodes, laterNodes)
	})
}
