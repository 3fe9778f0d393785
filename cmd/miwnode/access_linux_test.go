package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/wire"
)

// otherUserCLI runs miwnode as another user, from a directory that it can use.
func otherUserCLI(t *testing.T) *commandLine {
	const uid = 54321
	dir, err := os.MkdirTemp("/tmp", "miw")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chown(dir, uid, uid); err != nil {
		t.Skipf("needs root: %v", err)
	}
	binary := filepath.Join(dir, "miwnode")
	b, err := os.ReadFile("/proc/self/exe")
	if err := errors.Join(err, os.WriteFile(binary, b, 0o700), os.Chown(binary, uid, uid)); err != nil {
		t.Fatal(err)
	}
	return &commandLine{t: t, dir: dir, binary: binary, attr: &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}}
}

func TestProcessOtherUserIsKeptOut(t *testing.T) {
	for name, flags := range map[string][]string{"api off": nil, "no token": {"--api=127.0.0.1:0"}, "token": {"--api=127.0.0.1:0", "--api-token-file=token"}} {
		t.Run(name, func(t *testing.T) {
			c, other := newCLI(t), otherUserCLI(t)
			c.write("token", "0123456789abcdef")
			addrs, err := localcluster.FreeAddrs(2)
			if err != nil {
				t.Fatal(err)
			}
			own := c.startNode("own", append(flags, "--bind", addrs[0])...)
			foreign := other.startNode("foreign", "--insecure", "--bind", addrs[1])
			other.launchNode("in", "--insecure", "--bind=127.0.0.1:0", "--join", addrs[0]).says("another user")
			c.launchNode("out", append(flags, "--bind=127.0.0.1:0", "--join", addrs[1])...).says("another user")
			for _, n := range []*nodeProcess{own, foreign} {
				var m wire.Members
				if n.get("/v1/members", &m); len(m.Members) != 1 {
					t.Errorf("%s has the members %+v", id(n), m.Members)
				}
			}
		})
	}
}

func TestProcessAPIServesOnlyItsUserAndRoot(t *testing.T) {
	root, owner, other := newCLI(t), otherUserCLI(t), otherUserCLI(t)
	other.attr.Credential.Uid++
	addrs, err := localcluster.FreeAddrs(2)
	if err := errors.Join(err, os.Chmod(other.dir, 0o755), os.Chmod(other.binary, 0o755)); err != nil {
		t.Fatal(err)
	}
	owner.startNode("n1", "--bind=127.0.0.1:0", "--api", addrs[0]).says("API listening")
	addr := "--addr=http://" + addrs[0]
	owner.run("workers", addr).ends(0)
	root.run("workers", addr).ends(0)
	other.run("workers", addr).ends(1).complains("uid 54322", "sidecar", "--api-token-file")
	other.run("backup", "-", addr).ends(1).complains("uid 54322")
	other.run("health", "--ready", addr).ends(0)
	owner.startNode("n2", "--bind=127.0.0.1:0", "--api", addrs[1], "--insecure").says("API listening")
	other.run("workers", "--addr=http://"+addrs[1]).ends(0)
}

func TestProcessWarnsOfADirectoryThatAnyoneCanWrite(t *testing.T) {
	c := otherUserCLI(t)
	if err := errors.Join(os.Mkdir(c.path("data"), 0o700), os.Chmod(c.path("data"), 0o777)); err != nil {
		t.Fatal(err)
	}
	c.startNode("data", "--bind=127.0.0.1:0").says("any user can write to the data directory")
}

func TestProcessAccessWarnings(t *testing.T) {
	c := newCLI(t)
	addrs, err := localcluster.FreeAddrs(1)
	if err != nil {
		t.Fatal(err)
	}
	closed := c.startNode("closed", "--bind", addrs[0], "--api=127.0.0.1:0")
	if out := closed.commandLine.run("status").ends(0).out + closed.text(); strings.Contains(out, "local users") {
		t.Errorf("a node with the default access warns:\n%s", out)
	}
	open := c.startNode("open", "--id=n2", "--insecure", "--api=127.0.0.1:0", "--bind=127.0.0.1:0", "--join", addrs[0])
	for _, warning := range []string{"has no token", "cluster port is unauthenticated"} {
		open.says(warning)
		open.commandLine.run("status").shows(warning)
	}
	eventually(t, "the closed node names its open peer", func() bool {
		return strings.Contains(closed.commandLine.run("status").out, "through n2")
	})
}
