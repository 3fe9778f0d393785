package main

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

// The WHO column shows the name that a client gave, but not the generated name of a singleton.
func TestLeases_Who(t *testing.T) {
	c := newCLI(t)
	n := c.startNode("a", "--bind", "127.0.0.1:0", "--singleton", "one=sleep 100", "--singleton", "two=sleep 100")
	for _, key := range []string{"one", "two"} {
		eventually(t, key+" is held", func() bool { node, _ := n.holder(key); return node != "" })
	}
	var s wire.Session
	n.do("POST", "/v1/sessions", wire.OpenSessionRequest{TTL: wire.Duration(30e9), Name: "script"}, &s)
	n.do("POST", "/v1/leases/acquire", wire.AcquireRequest{Key: "three", SessionID: s.SessionID, Holder: "runner-of-a-script"}, nil)

	who := map[string]string{}
	for line := range strings.Lines(n.commandLine.run("leases").ends(0).shows("WHO").out) {
		cells := strings.Fields(line)
		who[cells[0]] = cells[4]
	}
	if who["one"] != "singleton" || who["two"] != "singleton" || who["three"] != "runner-of-a-script" {
		t.Errorf("got %v", who)
	}
	n.commandLine.run("leases", "-o", "json").ends(0).shows(`"runner-spread-1"`, `"runner-spread-2"`)
}
