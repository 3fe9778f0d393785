package node_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

func newKeyLine() string { return transport.EncodeGossipKey(transport.NewGossipKey()) + "\n" }

// Each step of a rotation reaches one node at a time. Gossip must keep every member alive.
func TestCredentials_Rotation(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for name, load := range map[string]func(*node.Config, string) error{
		"secret": func(c *node.Config, path string) (err error) { c.Secret, err = transport.LoadSecret(path); return err },
		"gossip key": func(c *node.Config, path string) (err error) {
			c.GossipKeys, err = transport.LoadGossipKeys(path)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, old, next := t.TempDir(), newKeyLine(), newKeyLine()
				path := func(i int) string { return filepath.Join(dir, string(rune('a'+i))) }
				write := func(i int, text string) {
					if err := os.WriteFile(path(i), []byte(text), 0o600); err != nil {
						t.Fatal(err)
					}
				}
				for i, text := range []string{old, old, old, next} {
					write(i, text)
				}
				var log lines
				c := nodetest.New(t, nodetest.Config{Edit: func(i int, cfg *node.Config) {
					cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
					if err := load(cfg, path(i)); err != nil {
						t.Fatal(err)
					}
				}})
				c.WaitReady()
				token := acquire(t, c, 1, "k")
				term := c.Node(c.WaitLeader()).Status().Term
				settle := func(members int) {
					t.Helper()
					time.Sleep(10 * time.Second)
					for i := range members {
						all := c.Node(i).Members()
						if len(all) != members || slices.ContainsFunc(all, func(m node.Member) bool { return m.Gossip != "alive" }) {
							t.Fatalf("node %d sees %+v", i, all)
						}
					}
				}
				complaints := func() int { return log.count("refused") + log.count("decrypt") }
				settle(3)
				atBootstrap := complaints()
				for _, text := range []string{old + next, next + old, next} {
					for i := range 3 {
						write(i, text)
						settle(3)
					}
				}
				if n := complaints() - atBootstrap; n > 0 {
					t.Errorf("%d refusals or undecryptable packets", n)
				}
				write(0, "")
				c.Add() // has only the new key
				settle(4)
				if got := strings.Join(c.Node(0).Warnings(), "\n"); !strings.Contains(got, "cannot reload the "+name) {
					t.Errorf("warnings after an empty rewrite: %q", got)
				}
				if l, ok := c.Node(0).View().Lease("k"); !ok || l.Token != token || c.Node(0).Status().Term != term {
					t.Errorf("lease %+v in term %d, want token %d in term %d", l, c.Node(0).Status().Term, token, term)
				}
			})
		})
	}
}

// Replicas with a wrong secret neither join nor start a second cluster, and report why.
func TestCredentials_WrongSecret(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		right, wrong, path := newKeyLine(), newKeyLine(), filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(path, []byte(wrong), 0o600); err != nil {
			t.Fatal(err)
		}
		c := nodetest.New(t, nodetest.Config{Edit: func(i int, cfg *node.Config) {
			var err error
			if cfg.Secret, err = transport.ParseSecret(right); i >= 3 {
				cfg.Secret, err = transport.LoadSecret(path)
			}
			if cfg.BootstrapExpect = 3; err != nil {
				t.Fatal(err)
			}
		}})
		c.WaitReady()
		surge := []int{c.AddIdle(), c.AddIdle(), c.AddIdle()}
		for _, i := range surge {
			c.Start(i)
		}
		time.Sleep(time.Minute)
		for _, i := range surge {
			if id, err := c.Node(i).ClusterID(), c.Node(i).ReadyErr(); id != "" || err == nil || !strings.Contains(err.Error(), "wrong secret") {
				t.Fatalf("node %d is in cluster %q and reports %v", i, id, err)
			}
		}
		if got := len(c.Node(0).Members()); got != 3 {
			t.Errorf("the cluster has %d members", got)
		}
		if err := os.WriteFile(path, []byte(right), 0o600); err != nil {
			t.Fatal(err)
		}
		c.WaitReady()
		for _, i := range surge {
			if got, want := c.Node(i).ClusterID(), c.Node(0).ClusterID(); got != want {
				t.Errorf("node %d is in cluster %s, want %s", i, got, want)
			}
		}
	})
}

func TestAdvertise_NameResolvesLate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log lines
		var bind string
		c := nodetest.New(t, nodetest.Config{Nodes: 1, Edit: func(_ int, cfg *node.Config) {
			bind, cfg.Advertise, cfg.Logger = cfg.Bind, "late.example:7400", slog.New(slog.NewTextHandler(&log, nil))
		}})
		time.Sleep(time.Minute)
		if err := c.Node(0).ReadyErr(); err == nil || !strings.Contains(err.Error(), "late.example") || c.Node(0).Healthy() != nil {
			t.Fatalf("ready: %v, healthy: %v", err, c.Node(0).Healthy())
		}
		if log.count("does not resolve yet") == 0 {
			t.Error("nothing is logged")
		}
		c.Net.SetName("late.example", strings.TrimSuffix(bind, ":7400"))
		c.WaitReady()
	})
}
