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
	"github.com/miwnode/miwnode/internal/testing/testenv"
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

// Ensures that a call is recognized as a repeat by its content, and then has the same result.
func TestSetKeys_Repeated(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, keys := c.Node(0).App(), []string{"a", "b", "c"}
		g := app.Group("g", keys, holdKey)
		c.Node(0).Go(app.Run)
		expect := func(set func() error, wantErr error, want string) {
			t.Helper()
			expectErr(t, set(), wantErr)
			time.Sleep(5 * time.Second)
			var got []string
			group, _ := c.Node(0).View().Group("g")
			for w := range group.Workloads("") {
				got = append(got, fmt.Sprint(w.Key, w.DisplayName, w.Labels))
			}
			if strings.Join(got, " ") != want {
				t.Errorf("the workloads are %q, want %q", got, want)
			}
			revision := c.Node(0).View().Revision()
			expectErr(t, set(), wantErr)
			if time.Sleep(5 * time.Second); c.Node(0).View().Revision() != revision {
				t.Errorf("%s: the repeated call has written to the log", want)
			}
			if wantErr == nil {
				wantAttention(t, c)
			} else {
				wantAttention(t, c, "refused g")
			}
		}
		setKeys := func() error { slices.Reverse(keys); return g.SetKeys(keys) }
		expect(setKeys, nil, "a[] b[] c[]")
		keys[1] = "d"
		expect(setKeys, nil, "a[] c[] d[]")
		keys[1] = "a"
		expect(setKeys, miwnode.ErrInvalidArgument, "a[] c[]")
		expect(func() error { return g.SetKeys(keys) }, miwnode.ErrInvalidArgument, "a[] c[]")
		keys = []string{"a", "c"}
		expect(setKeys, nil, "a[] c[]")
		if g.SetKeys(miwnode.Shards(0)) == nil {
			t.Error("Shards(0) was accepted")
		}
		expect(setKeys, nil, "a[] c[]")

		workloads := []miwnode.Workload{{Key: "a", Labels: map[string]string{"l": "1"}}}
		setWorkloads := func() error { return g.SetWorkloads(workloads) }
		expect(setWorkloads, nil, "a[{l 1}]")
		workloads[0].Labels["l"] = "2"
		expect(setWorkloads, nil, "a[{l 2}]")
		workloads[0].DisplayName = "A"
		expect(setWorkloads, nil, "aA[{l 2}]")
	})
}

func TestSetKeys_RepeatAllocatesLittle(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		keys := miwnode.Shards(2000)
		g := c.Node(0).App().Group("g", keys, holdKey)
		if n := testing.AllocsPerRun(100, func() { slices.Reverse(keys); _ = g.SetKeys(keys) }); n > 0 {
			t.Errorf("valid keys: %v allocations", n)
		}
		keys[7] = ""
		if n := testing.AllocsPerRun(100, func() { _ = g.SetKeys(keys) }); n > 30 {
			t.Errorf("an invalid key: %v allocations", n)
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
