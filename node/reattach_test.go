package node_test

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// A node starts on a reattached volume without Moved. The volume may be a clone, so neither
// that start nor the next one closes the session opened from the previous device.
func TestReattachedVolume(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Seed: 54})
		c.WaitReady()
		victim, other := (c.WaitLeader()+1)%3, (c.WaitLeader()+2)%3
		acquire(t, c, victim, "k")
		c.Crash(victim)
		path := filepath.Join(c.Dir(victim), "node.json")
		record, err := os.ReadFile(path)
		must(t, err)
		must(t, os.WriteFile(path, regexp.MustCompile(`"lock_device": \d+`).ReplaceAll(record, []byte(`"lock_device": 999999`)), 0o600))

		for _, start := range []string{"first", "second"} {
			c.Start(victim)
			c.WaitReady()
			time.Sleep(2 * time.Second)
			if holderOf(c, other, "k") != victim {
				t.Fatalf("the %s start after reattaching closed the former session", start)
			}
			c.Crash(victim)
		}
		c.Start(victim)
		c.Until(12*time.Second, "the lease to expire", func() bool { return holderOf(c, other, "k") < 0 })

		time.Sleep(12 * time.Second) // the sessions of the two crashed starts expire
		acquire(t, c, victim, "k")
		c.Crash(victim)
		c.Start(victim)
		c.Until(3*time.Second, "an ordinary restart to free the lease", func() bool { return holderOf(c, other, "k") < 0 })
	})
}
