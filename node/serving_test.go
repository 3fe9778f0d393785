package node_test

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// Every test in this file runs in a bubble.

// servingReplicas returns five idle replicas that join the name "app". edit changes the last.
func servingReplicas(expect int, edit func(*node.Config)) nodetest.Config {
	return nodetest.Config{Nodes: 5, Expect: expect, Idle: true, Edit: func(i int, cfg *node.Config) {
		cfg.Join, cfg.ClusterName, cfg.Ephemeral = []string{"app"}, "app", true
		if i == 4 && edit != nil {
			edit(cfg)
		}
	}}
}

func awaitServing(c *nodetest.Cluster, i int) {
	c.Until(time.Minute, fmt.Sprint("node ", i, " serves"), func() bool { return c.Node(i).ServingErr() == nil })
}

// wantServing checks throughout d that exactly the given nodes serve.
func wantServing(t *testing.T, c *nodetest.Cluster, d time.Duration, nodes ...int) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		var got []int
		for i := range c.Len() {
			if n := c.Node(i); n != nil && n.ServingErr() == nil {
				got = append(got, i)
			}
		}
		if fmt.Sprint(got) != fmt.Sprint(nodes) {
			t.Fatalf("nodes %v serve, want %v\n%s", got, nodes, c.Describe())
		}
	}
}

func TestServing_FirstRollout(t *testing.T) {
	t.Parallel()
	for _, replicas := range []int{1, 2, 3, 5} {
		bubble(t, fmt.Sprint(replicas, " replicas"), servingReplicas(replicas, nil), func(t *testing.T, c *nodetest.Cluster) {
			all := []int{0, 1, 2, 3, 4}[:replicas]
			for i := range all {
				publish(c, "app", all[:i+1]...)
				wantServing(t, c, 20*time.Second, all[:i]...) // listed, but not listening
				c.Start(i)
				c.Until(time.Minute, "the new replica serves", func() bool {
					for j := range i {
						if err := c.Node(j).ServingErr(); err != nil {
							t.Fatalf("node %d has stopped serving: %v", j, err)
						}
					}
					return c.Node(i).ServingErr() == nil
				})
				if err := c.Node(i).ReadyErr(); (err == nil) != (i == replicas-1) {
					t.Fatalf("node %d serves, and its ReadyErr is %v", i, err)
				}
			}
			wantServing(t, c, 20*time.Second, all...)
			wantOneCluster(t, c, all...)
		})
	}
	advertiseName := func(cfg *node.Config) { cfg.Advertise = "n5:7400"; cfg.Bind = ":7400" }
	bubble(t, "advertised name", servingReplicas(3, advertiseName), func(_ *testing.T, c *nodetest.Cluster) {
		publish(c, "app", 4)
		c.Start(4)
		awaitServing(c, 4)
	})
	bubble(t, "obstacles", servingReplicas(3, nil), func(t *testing.T, c *nodetest.Cluster) {
		publish(c, "app", 0, 1)
		c.Start(0)
		wantServing(t, c, 10*time.Second)
		wantText(t, c.Node(0).ServingErr(), c.Net.Host(c.Host(1)).IP())
		publish(c, "app", 0)
		awaitServing(c, 0)
		c.Start(1)
		wantServing(t, c, 10*time.Second, 0)
		wantText(t, c.Node(1).ServingErr(), "do not include this node")
		c.Node(1).HoldReadiness(errors.New("migrating"), "migrate")
		publish(c, "app", 0, 1)
		wantServing(t, c, 10*time.Second, 0)
		wantText(t, c.Node(1).ServingErr(), "add the Once in a later deploy")
		c.Node(1).HoldReadiness(nil)
		wantServing(t, c, time.Second, 0) // after its Once, a node still waits for its vote
		stopAll(t, c, 0)
		wantText(t, c.Node(0).ServingErr(), "has stopped")
	})
}

func TestServing_BrokenRelease(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	secret, err := transport.ParseSecret(newKeyLine())
	if err != nil {
		t.Fatal(err)
	}
	faults := map[string]func(*node.Config){
		"secret":       func(cfg *node.Config) { cfg.Secret, cfg.Insecure = secret, false },
		"cluster name": func(cfg *node.Config) { cfg.ClusterName = "other" },
		"join name":    func(cfg *node.Config) { cfg.Join = []string{"other"} },
	}
	for name, fault := range faults {
		for _, running := range [][]int{{0}, {0, 1, 2}} {
			bubble(t, fmt.Sprint(name, " beside ", len(running)), servingReplicas(3, fault), func(t *testing.T, c *nodetest.Cluster) {
				publish(c, "app", running...)
				startAll(c, running...)
				for _, i := range running {
					awaitServing(c, i)
				}
				publish(c, "app", append(running, 4)...)
				c.Start(4)
				wantServing(t, c, 25*time.Second, running...)
			})
		}
	}
	bubble(t, "the first answer omits the cluster", servingReplicas(3, faults["cluster name"]), func(t *testing.T, c *nodetest.Cluster) {
		publish(c, "app", 0, 1, 2)
		startAll(c, 0, 1, 2)
		c.WaitReady(0, 1, 2)
		publish(c, "app", 4)
		c.Start(4)
		awaitServing(c, 4)
		publish(c, "app", 0, 1, 2, 4)
		time.Sleep(20 * time.Second)
		wantServing(t, c, 5*time.Second, 0, 1, 2)
	})
}

func TestServing_LostQuorum(t *testing.T) {
	t.Parallel()
	bubble(t, "only a replica that was ready serves", servingReplicas(3, nil), func(t *testing.T, c *nodetest.Cluster) {
		publish(c, "app", 0, 1, 2)
		startAll(c, 0, 1, 2)
		c.WaitReady(0, 1, 2)
		c.Crash(1)
		c.Crash(2)
		wantServing(t, c, 5*time.Second, 0)
		if c.Node(0).ReadyErr() == nil {
			t.Error("the survivor is ready")
		}
		publish(c, "app", 0, 3)
		c.Start(3)
		wantServing(t, c, 20*time.Second, 0)

		c.Crash(3)
		_ = c.Stop(0) // it cannot hand over
		publish(c, "app", 0)
		c.Start(0)
		wantServing(t, c, 10*time.Second)
		publish(c, "app", 0, 1, 2)
		startAll(c, 1, 2)
		awaitServing(c, 0)

		if err := os.RemoveAll(c.Dir(0)); err != nil {
			t.Fatal(err)
		}
		<-c.Done(0)
		if got, want := c.Node(0).ServingErr(), c.Err(0); got == nil || !errors.Is(got, want) {
			t.Errorf("a failed node reports %v, want %v", got, want)
		}
	})
}
