package apptest

// These tests run in a bubble.

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/miwtest"
)

func TestSetKeys_AppliesTheValidKeys(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		g := app.Group("tenants", nil, holdKey)
		expect := func(err error, refused string, want ...string) {
			t.Helper()
			time.Sleep(5 * time.Second)
			var got []string
			group, _ := c.Node(0).View().Group("tenants")
			for w := range group.Workloads("") {
				got = append(got, fmt.Sprint(w.Key, " ", w.Weight, " ", w.Status))
			}
			if !slices.Equal(got, want) {
				t.Errorf("the workloads are %q, want %q", got, want)
			}
			if refused == "" {
				expectErr(t, err, nil)
				wantAttention(t, c)
				return
			}
			wantAttention(t, c, "refused tenants")
			if detail := c.Node(1).Attention().Items[0].Detail; !strings.Contains(fmt.Sprint(err), refused) || !strings.Contains(detail, refused) || !strings.Contains(detail, c.Node(0).ID()) {
				t.Errorf("the error is %v, and the status says %q; want %q in both", err, detail, refused)
			}
		}
		err := g.SetKeys([]string{"a", "", "b", "a", "\xff", "x\ny", strings.Repeat("k", 600)})
		c.Node(0).Go(app.Run)
		expectErr(t, err, miwnode.ErrInvalidArgument)
		expect(err, "blank key", "a 1 active", "b 1 active")
		expect(g.SetWorkloads([]miwnode.Workload{{Key: "a", Weight: 2}, {Key: "b"}}), "", "a 2 active", "b 1 active")

		kept := []string{"a 2 active", "c 1 active"}
		expect(g.SetWorkloads([]miwnode.Workload{{Key: "a", Weight: -1}, {Key: "c"}, {Key: "d", Weight: -1}}), "Weight of workload", kept...)
		expect(g.SetKeys([]string{" "}), "blank key", kept...)
		expect(g.SetKeys(append(miwnode.Shards(0), "e")), "Shards(0)", kept...)
		expect(g.SetKeys(append(miwnode.Shards(fsm.MaxWorkloads), "")), "10001 entries", kept...)
		expect(g.SetKeys([]string{"c"}), "", "c 1 active")
		if runs := c.Runs("tenants/a"); len(runs) != 1 {
			t.Errorf("a workload that was refused has run %d times", len(runs))
		}
	})
}

// Ensures that the old and the new keys together may exceed the limit.
func TestSetKeys_FullGroup(t *testing.T) {
	if testing.Short() {
		t.Skip("runs 10,000 workloads")
	}
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		keys := func(prefix, last string) (all []string) {
			for i := range fsm.MaxWorkloads - 1 {
				all = append(all, fmt.Sprint(prefix, i))
			}
			return append(all, last)
		}
		var groups []*miwnode.Group
		for i := range 2 {
			app := c.Node(i).App()
			groups = append(groups, app.Group("g", keys("k", "old"), holdKey))
			c.Node(i).Go(app.Run)
		}
		c.WaitOwned("g/old")

		expectErr(t, groups[0].SetKeys(keys("k", "new")), nil)
		time.Sleep(15 * time.Second)
		wantAttention(t, c, "unowned g/new")
		expectErr(t, groups[1].SetKeys(keys("k", "new")), nil)
		c.Until(3*time.Second, "the key to be replaced", func() bool { return c.Owner("g/new") >= 0 && c.Owner("g/old") < 0 })
		if runs := c.Runs("g/k1"); len(runs) != 1 {
			t.Errorf("a key that stays has run %d times", len(runs))
		}

		for _, g := range groups {
			expectErr(t, g.SetKeys(keys("other", "newest")), nil)
		}
		c.Until(10*time.Second, "all keys to be replaced", func() bool { return c.Owner("g/newest") >= 0 && c.Owner("g/k1") < 0 })
		time.Sleep(15 * time.Second)
		wantAttention(t, c)
	})
}
