package main

import (
	"crypto/rand"
	"net"
	"strings"
	"testing"
	"time"
)

func TestProcess_NotifiesSystemd(t *testing.T) {
	t.Parallel()
	socket := "@" + rand.Text()
	systemd, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	_ = systemd.SetDeadline(time.Now().Add(time.Minute))
	n := newCLI(t).with("NOTIFY_SOCKET="+socket).launchNode("n1", "--bind", clusterAddrs(t, 1)[0], "--singleton", `job=sh -c 'echo socket-${NOTIFY_SOCKET-unset}'`)
	for message := make([]byte, 4096); !strings.HasPrefix(string(message), "READY=1\n"); {
		if _, _, err := systemd.ReadFrom(message); err != nil {
			t.Fatalf("no READY=1: %v", err)
		}
	}
	n.commandLine.run("health", "--ready").ends(0)
	n.says("socket-unset")
}
