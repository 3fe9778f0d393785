package node_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// Every test in this file runs in a bubble.

func TestServing_AfterACrashWithoutAQuorum(t *testing.T) {
	t.Parallel()
	crash := func(_ *testing.T, c *nodetest.Cluster) { c.Crash(0) }
	for name, tc := range map[string]struct {
		probed bool
		end    func(*testing.T, *nodetest.Cluster)
		want   []int
	}{
		"it crashed":        {true, crash, []int{0}},
		"it was not probed": {false, crash, nil},
		"it was stopped":    {true, func(_ *testing.T, c *nodetest.Cluster) { _ = c.Stop(0) }, nil},
		"it crashed twice": {true, func(_ *testing.T, c *nodetest.Cluster) {
			c.Crash(0)
			c.Start(0)
			awaitServing(c, 0)
			time.Sleep(time.Second)
			c.Crash(0)
		}, []int{0}},
		"another process came between": {true, func(_ *testing.T, c *nodetest.Cluster) {
			c.Crash(0)
			c.Start(0)
			time.Sleep(time.Second)
			_ = c.Stop(0)
		}, nil},
		"another executable": {true, func(t *testing.T, c *nodetest.Cluster) {
			c.Crash(0)
			path := filepath.Join(c.Dir(0), "serving.json")
			record, err := os.ReadFile(path)
			if err == nil {
				err = os.WriteFile(path, []byte(strings.Replace(string(record), `"release": "`, `"release": "0`, 1)), 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
		}, nil},
	} {
		bubble(t, name, nodetest.Config{Nodes: 3}, func(t *testing.T, c *nodetest.Cluster) {
			c.WaitReady()
			if tc.probed {
				awaitServing(c, 0)
			}
			c.Crash(1)
			c.Crash(2)
			time.Sleep(10 * time.Second)
			tc.end(t, c)
			c.Start(0)
			wantServing(t, c, 3*time.Second) // a quorum may still respond
			time.Sleep(5 * time.Second)
			wantServing(t, c, 30*time.Second, tc.want...)
			if c.Node(0).ReadyErr() == nil {
				t.Error("the node is ready without a quorum")
			}
		})
	}
}
