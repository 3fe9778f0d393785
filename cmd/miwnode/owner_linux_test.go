package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/platform/unixsock"
)

func TestProcess_RootKeepsOwnerOfDataDir(t *testing.T) {
	user := otherUserCLI(t) // before t.Parallel: a concurrent fork would keep the new binary busy
	t.Parallel()
	root := &commandLine{t: t, dir: user.dir}
	uid := int(user.attr.Credential.Uid)
	belongsToUser := func(dir, after string) {
		t.Helper()
		err := filepath.Walk(root.path(dir), func(path string, info fs.FileInfo, err error) error {
			if err != nil || info.Mode().Type() == fs.ModeSocket { // the next start replaces it
				return err
			}
			if owner, group := unixsock.Owner(info); owner != uid || group != uid {
				t.Errorf("after %s, %s belongs to %d:%d", after, path, owner, group)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, dir := range []string{"n1", "restored"} {
		if err := os.Mkdir(root.path(dir), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.Chown(root.path(dir), uid, uid); err != nil {
			t.Fatal(err)
		}
	}

	n := root.startNode("n1", "--bind=127.0.0.1:0")
	n.commandLine.run("worker", "create", "w", "--runtime=exec", "--source", root.write("script", "#!/bin/sh\necho working\nexec sleep 1000\n"), "--start").ends(0)
	n.says("working")
	n.commandLine.run("backup", "backup").ends(0)
	n.signal(syscall.SIGTERM)
	n.ends(0)
	belongsToUser("n1", "start")

	root.run("recover", "--data-dir=n1", "--yes", "--assume-dead").ends(0)
	belongsToUser("n1", "recover")
	root.run("restore", "backup", "--data-dir=restored", "--assume-dead").ends(0)
	belongsToUser("restored", "restore")
	user.startNode("restored", "--bind=127.0.0.1:0").says("working")
}
