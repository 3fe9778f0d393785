package node_test

import (
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// A node stops, and Run reports why, if its data directory disappears. Otherwise its open
// files would keep accepting writes that are lost at the next start.
func TestDataDir_RemovedUnderRunningNode(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		harm func(t *testing.T, dir string)
		want string
	}{
		"removed": {func(t *testing.T, dir string) { must(t, os.RemoveAll(dir)) }, "was removed or moved while the node was running"},
		"moved":   {func(t *testing.T, dir string) { must(t, os.Rename(dir, dir+".aside")) }, "was removed or moved while the node was running"},
		"replaced": {func(t *testing.T, dir string) {
			must(t, os.Rename(dir, dir+".aside"))
			must(t, os.MkdirAll(dir, 0o700))
			must(t, os.WriteFile(dir+"/lock", nil, 0o600))
		}, "was replaced while the node was running"},
		"unwritable": {func(t *testing.T, dir string) {
			if os.Geteuid() == 0 {
				t.Skip("root may write anywhere")
			}
			must(t, os.Chmod(dir, 0o500))
			t.Cleanup(func() { _ = os.Chmod(dir, 0o700) })
		}, "is not writable"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := nodetest.New(t, nodetest.Config{Nodes: 1, Seed: 50})
				c.WaitReady()
				time.Sleep(10 * time.Second)
				if !c.Running(0) {
					t.Fatalf("ended by itself: %v", c.Err(0))
				}
				dir := c.Dir(0)
				tc.harm(t, dir)
				select {
				case <-c.Done(0):
				case <-time.After(30 * time.Second):
					t.Fatal("the node goes on")
				}
				err := c.Err(0)
				if !errors.Is(err, node.ErrStorage) || !strings.Contains(err.Error(), dir+" "+tc.want) {
					t.Errorf("Run returned %v\nwant ErrStorage and that %s %s", err, dir, tc.want)
				}
			})
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
