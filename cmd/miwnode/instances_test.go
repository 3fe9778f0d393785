package main

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

func TestInstances_CountsWork(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0", "--singleton", "one=sleep 100", "--singleton", "two=sleep 100")
	for _, key := range []string{"one", "two"} {
		eventually(t, key+" is held", func() bool { node, _ := n.holder(key); return node != "" })
	}
	var s wire.Session
	n.do("POST", "/v1/sessions", wire.OpenSessionRequest{TTL: wire.Duration(30e9), Name: "script", Instance: true}, &s)
	n.do("POST", "/v1/leases/acquire", wire.AcquireRequest{Key: "lock", SessionID: s.SessionID}, nil)

	if got := workCells(n.commandLine.run("instances").ends(0).shows("WORK  LEASES").out); got != "2 0" {
		t.Errorf("the node and the holder of a lock have the work %q, want 2 0", got)
	}
	n.commandLine.run("instances", "-o", "json").ends(0).shows(`"work":2`, `"leases":1,"work":0`)
}

// workCells returns the column WORK of a table of instances, joined with spaces.
func workCells(table string) string {
	var cells []string
	for _, row := range strings.Split(strings.TrimSpace(table), "\n")[1:] {
		cells = append(cells, strings.Fields(row)[4]) // JOINED has two fields
	}
	return strings.Join(cells, " ")
}
