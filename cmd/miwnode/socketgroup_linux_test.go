package main

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestProcessSocketGroup(t *testing.T) {
	const group, memberID, strangerID = 54320, 54322, 54323
	owner := otherUserCLI(t) // before t.Parallel: a concurrent fork would keep the new binary busy
	t.Parallel()
	owner.attr.Credential.Groups = []uint32{group}
	if err := errors.Join(os.Chmod(owner.dir, 0o755), os.Chmod(owner.binary, 0o755)); err != nil {
		t.Fatal(err)
	}
	data := strings.Repeat("d", 110) // too long for a socket address
	socket := filepath.Join(owner.path(data), "miw.sock")
	as := func(uid uint32, groups ...uint32) *commandLine {
		c := owner.with("MIW_ADDR=unix://" + data + "/miw.sock")
		c.attr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid, Groups: groups}}
		return c
	}
	member, stranger := as(memberID, group), as(strangerID)

	stranger.run("start", "--check-config", "--socket-group=54320").ends(2).says("--socket-group", "not in that group")

	// A member waits through the first start, although the directory is private at first.
	waiting := member.start("exec", "--key=early", "true")
	waiting.says("there is no socket")
	n := owner.startNode(data, "--bind=127.0.0.1:0", "--socket-group=54320")
	waiting.ends(0)

	if out := member.run("status").ends(0).out; strings.Contains(out, "warning") {
		t.Errorf("a socket for a group causes a warning:\n%s", out)
	}
	member.run("exec", "--key=k", "sh", "-c", `echo "$(id -u) $MIW_ADDR"`).ends(0).shows("54322 " + socket + "\n")
	if err := filepath.WalkDir(n.dir, func(path string, _ fs.DirEntry, err error) error {
		read := exec.Command("test", "-r", path)
		if read.SysProcAttr = member.attr; (read.Run() == nil) != (path == socket) {
			t.Errorf("%s: a member must be able to read the socket and nothing else", path)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"status"}, {"events"}, {"exec", "--key=k", "true"}, {"exec", "--key=k", "--wait=1d", "true"}} {
		stranger.run(args...).ends(69).complains("permission denied by the directory "+data+" (mode 0710", "--socket-group")
	}

	n.signal(syscall.SIGTERM)
	n.ends(0)
	owner.startNode(data, "--bind=127.0.0.1:0")
	member.run("exec", "--key=k", "true").ends(69).complains("permission denied by the socket (mode 0600", "--socket-group")
}
