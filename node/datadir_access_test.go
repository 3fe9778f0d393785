package node_test

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"github.com/miwnode/miwnode/node"
)

func TestDataDir_InaccessibleIsNotDamaged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSnapshotting(t, 1)
		s.fill(0, 400)
		s.Converge()
		s.Crash(1)
		wantRefused := func(what string, kind error) {
			_, inspect := node.Inspect(s.Dir(1))
			_, recovery := node.Recover(s.Dir(1), node.RecoverOptions{})
			start := s.TryStart(1)
			if start == nil {
				s.Until(time.Minute, "the node stops", func() bool { return !s.Running(1) })
				start = s.Err(1)
			}
			for i, err := range []error{inspect, recovery, start} {
				if !errors.Is(err, kind) || errors.Is(err, node.ErrDataDirDamaged) || regexp.MustCompile(`damaged|lost|remove|aside|another survivor`).MatchString(err.Error()) {
					t.Errorf("%s, call %d: %v", what, i, err)
				}
			}
		}
		for _, pattern := range []string{"node.json", "raft.db", "journal", "snapshots", "snapshots/*/meta.json", "snapshots/*/state.bin"} {
			files, err := filepath.Glob(filepath.Join(s.Dir(1), pattern))
			must(t, err)
			for _, file := range files {
				must(t, os.Rename(file, file+".intact"))
				must(t, os.Symlink(file, file)) // unlike a file mode, a loop also stops root
			}
			wantRefused(pattern, node.ErrStorage)
			for _, file := range files {
				must(t, os.Remove(file))
				must(t, os.Rename(file+".intact", file))
			}
		}
		db, err := bbolt.Open(filepath.Join(s.Dir(1), "raft.db"), 0o600, &bbolt.Options{NoFreelistSync: true})
		must(t, err)
		wantRefused("a locked raft.db", node.ErrDataDirInUse)
		must(t, db.Close())

		s.Start(1)
		s.WaitReady()
	})
}
