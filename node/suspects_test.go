package node_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// During the upgrade delay, the rules of state version 16 apply. The test runs in a bubble.
func TestSuspects_InTheUpgradeDelay(t *testing.T) {
	t.Parallel()
	cfg := delayed(3, 24*time.Hour, nil)
	cfg.Seams = new(versions).from(16)
	bubble(t, "no wait, and no report of a panic", cfg, func(t *testing.T, c *nodetest.Cluster) {
		c.WaitReady()
		leader := c.WaitLeader()
		n, down := c.Node(leader), (leader+1)%3
		c.Crash(down)
		time.Sleep(15 * time.Second)

		hash, puts, _ := fsm.NewCatalog([]fsm.Spec{{Key: "a", Weight: 1}})
		ops := []fsm.Op{puts[0], &fsm.PutGroup{Group: "g", CatalogHash: hash}}
		for _, id := range []string{"x", "y"} {
			ops = append(ops,
				&fsm.OpenSession{SessionId: id, TtlMs: 10_000, NodeId: id, Boot: 1, Nonce: id, InstanceId: id},
				&fsm.JoinGroup{Group: "g", SessionId: id, All: true},
				&fsm.MoveWorkload{Group: "g", Workload: "a", ToInstance: id},
				&fsm.CloseSession{SessionId: id, Reason: fsm.CloseCrashed})
		}
		for _, op := range ops {
			if res, err := n.Submit(t.Context(), op); err != nil || fsm.ResultErr(res) != nil {
				t.Fatalf("%T: %v, %v", op, err, fsm.ResultErr(res))
			}
		}
		time.Sleep(time.Second)
		if search := n.View().CrashSearch(); search.Deaths != 2 || search.Waits() {
			t.Errorf("a second after two deaths, the search is %+v", search)
		}

		traceback := "panic: bad row\n\ngoroutine 7 [running] {miw_key: g/a}:\n"
		if err := os.WriteFile(filepath.Join(c.Dir(down), "crash.txt"), []byte(traceback), 0o600); err != nil {
			t.Fatal(err)
		}
		c.Start(down)
		c.WaitReady()
		wantVersion(t, c, 16)
	})
}
