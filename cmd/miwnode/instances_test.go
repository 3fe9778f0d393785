package main

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/api"
)

func TestInstances_CountsWork(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0", "--singleton", "one=sleep 100", "--singleton", "two=sleep 100")
	for _, key := range []string{"one", "two"} {
		eventually(t, key+" is held", func() bool { node, _ := n.holder(key); return node != "" })
	}
	var s api.Session
	n.do("POST", "/v1/sessions", api.OpenSessionRequest{TTL: api.Duration(30e9), Name: "script", Instance: true}, &s)
	n.do("POST", "/v1/leases/acquire", api.AcquireRequest{Key: "lock", SessionID: s.SessionID}, nil)

	if got := workCells(n.cli.run("instances").ends(0).shows("WORK  LEASES").out); got != "2 0" {
		t.Errorf("the node and the holder of a lock have the work %q, want 2 0", got)
	}
	n.cli.run("instances", "-o", "json").ends(0).shows(`"work":2`, `"leases":1,"work":0`)
}

func TestInstances_OlderNodeReportsNoWork(t *testing.T) {
	addr := serveStatus(t, `{"quorum":{"ok":true},"instances":[{"instance_id":"i","node_id":"n1","joined_at":"2026-01-02T03:04:05Z","leases":3}]}`)
	if got := workCells(newCLI(t).run("instances", "--addr", addr).ends(0).out); got != "-" {
		t.Errorf("the work is %q, want a dash", got)
	}
	if out := newCLI(t).run("instances", "--addr", addr, "-o", "json").ends(0).out; strings.Contains(out, "work") {
		t.Errorf("got %s, want no field work", out)
	}
}

// workCells returns the column WORK of a table of instances, joined with spaces.
func workCells(table string) string {
	var cells []string
	for _, row := range strings.Split(strings.TrimSpace(table), "\n")[1:] {
		cells = append(cells, strings.Fields(row)[4]) // JOINED has two fields
	}
	return strings.Join(cells, " ")
}
