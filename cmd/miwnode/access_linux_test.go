package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// otherUserCLI runs miwnode as another user, from a directory that it can use.
func otherUserCLI(t *testing.T) *cli {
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
	return &cli{t: t, dir: dir, binary: binary, attr: &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}}
}

func TestProcessOtherUserIsKeptOut(t *testing.T) {
	for name, flags := range map[string][]string{"api off": nil, "token": {"--api=127.0.0.1:0", "--api-token-file=token"}} {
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
				var m api.Members
				if n.get("/v1/members", &m); len(m.Members) != 1 {
					t.Errorf("%s has the members %+v", id(n), m.Members)
				}
			}
		})
	}
}

func TestProcessAccessWarnings(t *testing.T) {
	c := newCLI(t)
	addrs, err := localcluster.FreeAddrs(1)
	if err != nil {
		t.Fatal(err)
	}
	closed := c.startNode("closed", "--bind", addrs[0])
	if out := closed.cli.run("status").ends(0).out + closed.text(); strings.Contains(out, "local users") {
		t.Errorf("a node with --api off warns:\n%s", out)
	}
	open := c.startNode("open", "--id=n2", "--api=127.0.0.1:0", "--bind=127.0.0.1:0", "--join", addrs[0])
	for _, warning := range []string{"has no token", "cluster port is unauthenticated"} {
		open.says(warning)
		open.cli.run("status").shows(warning)
	}
	eventually(t, "the closed node names its open peer", func() bool {
		return strings.Contains(closed.cli.run("status").out, "through n2")
	})
}
