package node_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// newNode creates a node, and unlocks its directory again.
func newNode(cfg node.Config) error {
	n, err := node.New(cfg)
	if err == nil {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		err = n.Run(ctx)
	}
	return err
}

func TestFirstStart_NeedsToKnowItsPeers(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		cfg     node.Config
		refused bool
	}{
		"all addresses": {node.Config{Bind: ":7400"}, true},
		"one address":   {node.Config{Bind: "10.0.0.1:7400", Ephemeral: true}, true},
		"loopback":      {node.Config{}, false},
		"alone":         {node.Config{Bind: ":7400", BootstrapExpect: 1}, false},
		"joining":       {node.Config{Bind: ":7400", Join: []string{"app"}}, false},
	} {
		c.cfg.DataDir, c.cfg.Insecure, c.cfg.AllowOverlay = filepath.Join(t.TempDir(), "data"), true, true
		for _, err := range []error{c.cfg.Check(), newNode(c.cfg), newNode(c.cfg)} {
			if (err != nil) != c.refused || c.refused && !strings.Contains(err.Error(), "MIW_BOOTSTRAP_EXPECT=1") {
				t.Errorf("%s: got %v", name, err)
			}
		}
	}
	var forget atomic.Bool
	bubble(t, "a member restarts", nodetest.Config{Nodes: 1, Edit: func(_ int, cfg *node.Config) {
		if forget.Load() {
			cfg.Join, cfg.BootstrapExpect = nil, 0
		}
	}}, func(_ *testing.T, c *nodetest.Cluster) {
		c.WaitReady()
		forget.Store(true)
		c.Restart(0)
		c.WaitReady()
	})
}

func TestNew_DeniesWritesByOthers(t *testing.T) {
	t.Parallel()
	if runtime.GOOS == "windows" {
		t.Skip("needs Unix permissions")
	}
	for mode, want := range map[fs.FileMode]fs.FileMode{0o777: 0o775, fs.ModeSticky | 0o777: fs.ModeSticky | 0o775, 0o770: 0o770} {
		parent := t.TempDir()
		dir := filepath.Join(parent, "data")
		must(t, errors.Join(os.Chmod(parent, 0o777), os.Mkdir(dir, 0o700), os.Chmod(dir, mode), newNode(node.Config{DataDir: dir})))
		for path, want := range map[string]fs.FileMode{dir: want, parent: 0o777} {
			if info, err := os.Stat(path); err != nil || info.Mode()&(fs.ModePerm|fs.ModeSticky) != want {
				t.Errorf("%v: %s has %v, %v; want %v", mode, path, info.Mode(), err, want)
			}
		}
	}
}
