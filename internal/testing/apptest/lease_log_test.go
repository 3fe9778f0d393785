// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// leaseLog collects the records of a cluster.
type leaseLog struct {
	mu    sync.Mutex
	lines []string
}

func (l *leaseLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(p))
	return len(p), nil
}

func (l *leaseLog) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// matching returns the records that match the regular expression.
func (l *leaseLog) matching(expr string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	re := regexp.MustCompile(expr)
	return slices.DeleteFunc(slices.Clone(l.lines), func(s string) bool { return !re.MatchString(s) })
}

// runEveryKindOfWork calls f once every kind of work runs, and then checks that each record about a
// lease names its node once.
func runEveryKindOfWork(t *testing.T, f func(t *testing.T, c *miwtest.Cluster, log *leaseLog)) {
	log := new(leaseLog)
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Once("migrate", func(context.Context, *miwnode.Lease) error { return nil })
			for i := range 6 {
				app.Singleton(fmt.Sprint("s", i), hold)
			}
			app.Singleton("own-logger", hold, func(c *miwnode.SingletonConfig) { c.Logger = log.logger() })
			app.Singleton("app-logger", hold, func(c *miwnode.SingletonConfig) { c.Logger = app.Logger().With("a", 1) })
			app.Group("shards", []string{"a", "b", "c", "d", "e", "f"}, holdKey)
			for _, name := range []string{"one", "two", "three"} {
				app.Worker(name, holdWorker)
				app.Schedule(name, "@every 20s", func(ctx context.Context, _ miwnode.ScheduleRun) error {
					return syncutil.Sleep(ctx, 14*time.Second)
				})
			}
			n.Go(func(ctx context.Context) error {
				l, err := coord.Acquire(ctx, n, "lock-"+n.ID(), coord.WithLogger(log.logger()))
				if err == nil {
					_ = hold(l.Context(), l)
					_ = l.Release(ctx)
				}
				return nil
			})
			return app.Run(ctx)
		})
		c.WaitOwned("s0", "own-logger", "app-logger", "shards/a")
		time.Sleep(30 * time.Second)
		f(t, c, log)
	}, func(c *miwtest.Config) { c.Log = log.logger() })

	for _, key := range []string{"migrate", "s0", "own-logger", "app-logger", "shards/a", "workers/", "miw/group/shards/planner", "lock-"} {
		if len(log.matching(" key="+key)) == 0 {
			t.Errorf("no record has the key %s", key)
		}
	}
	for _, line := range log.matching(` (key|token|group|worker|worker_id|schedule)=`) {
		if n := strings.Count(line, " node="); n != 1 {
			t.Fatalf("a record names its node %d times: %s", n, line)
		}
	}
}

const anyWarning = `level=(WARN|ERROR) `

func TestLog_HealthyClusterHasNoWarnings(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	runEveryKindOfWork(t, func(t *testing.T, c *miwtest.Cluster, log *leaseLog) {
		for i := range c.Len() {
			c.Stop(i)
			c.Start(i)
			c.WaitReady()
			time.Sleep(20 * time.Second)
		}
		if got := log.matching(anyWarning); len(got) > 0 {
			t.Errorf("warnings:\n%s", got)
		}
	})
}

// wantSessionWarning checks the warnings of a node, apart from those about a missing leader.
func wantSessionWarning(t *testing.T, log *leaseLog, node, cause string) {
	t.Helper()
	got := slices.DeleteFunc(log.matching(anyWarning+".*"+node), func(s string) bool { return strings.Contains(s, `msg="no leader"`) })
	if len(got) != 1 || !strings.Contains(got[0], `msg="session lost`) || !strings.Contains(got[0], `cause="`+cause+`"`) {
		t.Errorf("want one warning with the cause %q, got:\n%s", cause, got)
	}
}

func TestLog_SessionThatTheClusterEnds(t *testing.T) {
	t.Parallel()
	log := new(leaseLog)
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		n := c.Node(0)
		id, err := n.Session(t.Context())
		if err == nil {
			_, err = n.Submit(t.Context(), &fsm.CloseSession{SessionId: id, Reason: fsm.CloseClosed})
		}
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
		wantSessionWarning(t, log, " node="+n.ID()+" ", "the cluster has ended it")
	}, func(c *miwtest.Config) { c.Log = log.logger() })
}

func TestLog_OneWarningForALostSession(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for name, lose := range map[string]func(*miwtest.Cluster, int){
		"short partition": (*miwtest.Cluster).LoseSession,
		"long partition":  func(c *miwtest.Cluster, i int) { c.Isolate(i); time.Sleep(time.Minute); c.Rejoin(i) },
	} {
		t.Run(name, func(t *testing.T) {
			runEveryKindOfWork(t, func(t *testing.T, c *miwtest.Cluster, log *leaseLog) {
				i := (c.Leader() + 1) % c.Len()
				node := " node=" + c.Node(i).ID() + " "
				lose(c, i)
				time.Sleep(30 * time.Second)
				for _, key := range []string{"s[0-9]", "shards/", "workers/", "lock-"} {
					if len(log.matching(`level=INFO msg="lease lost"`+node+".*key="+key)) == 0 {
						t.Errorf("no lease %s was lost", key)
					}
				}
				wantSessionWarning(t, log, node, "no keep-alive was confirmed in time")
			})
		})
	}
}

func TestLog_WarnsOfEachRevokedLease(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	runEveryKindOfWork(t, func(t *testing.T, c *miwtest.Cluster, log *leaseLog) {
		keys := []string{"s0", "shards/a", running(c, "workers/")[0], "lock-" + c.Node(0).ID()}
		for _, key := range keys {
			c.Revoke(key)
		}
		time.Sleep(30 * time.Second)
		for _, key := range keys {
			if got := log.matching(`level=WARN msg="lease lost".* key=` + key + ` .*cause="lease revoked"`); len(got) != 1 {
				t.Errorf("%s has %d warnings, want 1", key, len(got))
			}
		}
		if got := log.matching(anyWarning); len(got) != len(keys) {
			t.Errorf("warnings:\n%s", got)
		}
	})
}
