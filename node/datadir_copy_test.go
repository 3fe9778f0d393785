package node_test

import (
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// A copy in place of the original is refused. With Moved it starts, but the start is no proof
// that the original has exited, so the previous session must expire.
func TestDataDirCopy_NeedsMoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		moved := false
		c := nodetest.New(t, nodetest.Config{Seed: 51, Edit: func(_ int, cfg *node.Config) { cfg.Moved = moved }})
		c.WaitReady()
		victim, other := (c.WaitLeader()+1)%3, (c.WaitLeader()+2)%3
		acquire(t, c, victim, "k")
		c.Crash(victim)
		dir := c.Dir(victim)
		must(t, os.Rename(dir, dir+".original"))
		must(t, os.CopyFS(dir, os.DirFS(dir+".original")))
		if err := c.TryStart(victim); !errors.Is(err, node.ErrDataDirCopied) {
			t.Fatalf("a start on a copy: %v", err)
		}
		moved = true
		c.Start(victim)
		time.Sleep(3 * time.Second)
		if holderOf(c, other, "k") != victim {
			t.Error("a start on a moved data directory closed the former session")
		}
		c.Until(12*time.Second, "the lease to run out", func() bool { return holderOf(c, other, "k") < 0 })
		c.WaitReady()
		moved = false
		c.Restart(victim)
		c.WaitReady()
	})
}

// A copy that starts while the original is unreachable is refused while it has the same boot
// number, and locks the original out once it has a higher one. The refused process reports
// why.
func TestDataDirCopy_ConflictsWithOriginal(t *testing.T) {
	t.Parallel()
	for name, leads := range map[string]bool{"leader": true, "follower": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log := &logBuffer{}
				c := nodetest.New(t, nodetest.Config{Seed: 52, Log: slog.New(slog.NewTextHandler(log, nil)), Edit: func(i int, cfg *node.Config) {
					cfg.Moved = i == 3
				}})
				c.WaitReady()
				original, copied := 0, c.AddIdle()
				c.Crash(original)
				must(t, os.CopyFS(c.Dir(copied), os.DirFS(c.Dir(original))))
				c.Start(original) // boot 2
				c.WaitReady()
				if leader := c.WaitLeader(); leads && leader != original {
					must(t, c.Node(leader).StepDown(t.Context(), c.Node(original).ID()))
					c.Until(nodetest.DefaultWait, "the original to lead", func() bool { return c.Leader() == original })
				} else if !leads && leader == original {
					must(t, c.Node(leader).StepDown(t.Context(), ""))
				}
				c.WaitReady()
				says := func(i int, want string) {
					t.Helper()
					c.Until(30*time.Second, "node to report: "+want, func() bool { return strings.Contains(c.Node(i).Status().ReadyReason, want) })
					if got := errdetail.ReasonOf(c.Node(i).ReadyErr()); got != errdetail.IDConflict {
						t.Errorf("reason is %q, want id_conflict", got)
					}
					synctest.Wait() // for the log
					if len(log.with(strings.TrimPrefix(want, "no leader is known: "))) == 0 {
						t.Errorf("the log does not contain %q", want)
					}
				}

				c.Isolate(original)
				c.Start(copied) // boot 2
				says(copied, "no leader is known: another process with boot 2 of this node ID is at "+c.Node(original).Addr()+": there is a copy of this data directory; stop both")
				c.Crash(copied)
				c.Rejoin(original)
				c.WaitReady(original)

				c.Isolate(original)
				c.Start(copied) // boot 3
				c.WaitReady(copied)
				c.Rejoin(original)
				time.Sleep(5 * time.Second) // messages that the cut delayed still arrive
				want := "no leader is known: a newer start of this node ID is at " + c.Net.Host(c.Host(copied)).IP() + ":7400, boot 3 > 2; if you started it, stop this one, and run the node from the newer data directory or an empty one; if you did not, there is a copy of this data directory: stop both"
				says(original, want)
				if _, err := c.Node(original).Submit(c.Context(5*time.Second), &fsm.MarkInstance{InstanceId: "x", Mark: fsm.MarkCordon, By: "op"}); err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("a command fails with %v", err)
				}
				c.WaitReady(copied)
				time.Sleep(time.Minute)
				if got := len(log.with(`msg="another process has this node's ID"`)); got > 4 {
					t.Errorf("the log reports %d times that there is another process; each of the two knows of two starts of the other", got)
				}
			})
		})
	}
}

// A node with the same ID in another cluster is not a copy: the refusals report that the
// clusters differ, and no message advises removing a data directory. A node that has no
// cluster yet learns that its ID is taken.
func TestDuplicateID_InAnotherCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := &logBuffer{}
		var join []string
		expect := 1
		c := nodetest.New(t, nodetest.Config{
			Nodes: 3, Idle: true, Seed: 53, Unchecked: true, Log: slog.New(slog.NewTextHandler(log, nil)),
			Edit: func(_ int, cfg *node.Config) { cfg.ID, cfg.Join, cfg.BootstrapExpect = "n1", join, expect },
		})
		for i := range 2 {
			c.Start(i)
			c.WaitReady(i)
		}
		join = []string{c.Node(0).Addr()}
		c.Restart(1)
		c.Until(nodetest.DefaultWait, "the clusters to refuse each other", func() bool { return len(log.with(`refusal="other cluster"`)) > 1 })
		c.WaitReady(0, 1)
		if lines := append(log.with("another process has this node's ID"), log.with("data director")...); len(lines) > 0 {
			t.Errorf("a copy was reported: %q", lines)
		}

		expect = 0
		c.Start(2)
		wantDuplicate(t, c, 2, 0)
		if lines := append(log.with("copy"), log.with("move both")...); len(lines) > 0 {
			t.Errorf("a copy was reported: %q", lines)
		}
	})
}
