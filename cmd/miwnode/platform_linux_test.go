package main

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/testing/failcall"
)

func TestProcess_GuardCannotBeExecuted(t *testing.T) {
	t.Parallel()
	c := newCLI(t).with(failcall.Env(unix.SYS_EXECVE, 0, unix.ENOEXEC))
	c.run("start", "--bind", "127.0.0.1:0", "--api", "off", "--singleton", "k=true").ends(1).says("cannot run commands here", "emulator")
	n := c.startNode("miw-data", "--bind", "127.0.0.1:0")
	n.saysAll("no guard process", "cannot run exec workers")
	c.run("exec", "--key", "k", "--", "true").ends(1).says("emulator")
}

func TestProcess_CommandsNeedTheSocket(t *testing.T) {
	t.Parallel()
	c := newCLI(t).with(failcall.Env(unix.SYS_SOCKET, unix.AF_UNIX, unix.EAFNOSUPPORT))
	c.run("start", "--bind", "127.0.0.1:0", "--api", "off", "--singleton", "k=true").ends(1).says("need this socket")
}
