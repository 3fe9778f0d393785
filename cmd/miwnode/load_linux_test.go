package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/ci"
	"github.com/miwnode/miwnode/internal/wire"
)

// burnScript uses 50 ms of CPU time, however busy the machine is.
const burnScript = `while read -r _ _ _ _ _ _ _ _ _ _ _ _ _ user system _ </proc/$$/stat && [ $((user + system)) -lt 5 ]; do :; done`

// Four commands are heavy. By count, the node that joins gets none of them.
func TestProcess_CPULoadEvensOut(t *testing.T) {
	if testing.Short() || !ci.Full() {
		t.Skip("takes over two minutes")
	}
	t.Parallel()
	c := newCLI(t)
	c.write("burn.sh", burnScript)
	group := `group: g
workloads:
  - {key: heavy1, run: [sh, -c, "while :; do sh burn.sh; sleep 1; done"]}
  - {key: heavy2, run: [sh, -c, "(while :; do sh burn.sh; sleep 1; done &); exec sleep 1000"]}
  - {key: heavy3, run: [sh, -c, "while :; do (sh burn.sh &); sleep 1; done"]}
  - {key: heavy4, run: [sh, -c, "sh burn.sh; sh burn.sh; sh burn.sh; sleep 2"]}
`
	for i := range 8 {
		group += fmt.Sprintf("  - {key: idle%d, run: sleep 1000}\n", i)
	}
	c.write("g.yaml", group)
	addrs := clusterAddrs(t, 2)
	n1 := c.startNode("n1", "--id", "n1", "--bind", addrs[0], "--group", "g.yaml", "--bootstrap-expect", "1")

	owners := func() (counts map[string]int) {
		var g wire.Group
		n1.get("/v1/groups/g", &g)
		counts = map[string]int{}
		for _, w := range g.Workloads {
			if w.Status == "active" {
				counts[strings.TrimRight(w.Key, "0123456789")+" on "+w.NodeID]++
			}
		}
		return counts
	}
	eventually(t, "all commands run", func() bool { return strings.Count(n1.text(), "command started") == 12 })
	before := n1.tokens()
	c.write("g.yaml", "load: cpu\n"+group)
	n1.reload(`changed="group g: new load setting"`)
	if after := n1.tokens(); !maps.Equal(after, before) {
		t.Errorf("the reload changed the tokens from %v to %v", before, after)
	}

	began := time.Now()
	c.startNode("n2", "--id", "n2", "--bind", addrs[1], "--group", "g.yaml", "--join", addrs[0])
	var last map[string]int
	for tick := time.Tick(time.Second); last["heavy on n1"] != 2 || last["heavy on n2"] != 2; <-tick {
		if now := owners(); !maps.Equal(now, last) {
			last = now
			t.Logf("after %.0f s: %v", time.Since(began).Seconds(), now)
		}
		if time.Since(began) > 5*time.Minute {
			t.Fatalf("the heavy commands are not shared:\n%s", n1.text())
		}
	}
	if time.Since(began) < time.Minute {
		t.Error("the heavy commands were shared before any load was known, so the test shows nothing")
	}
}

// The last release cannot store loads, so the group stays balanced by count and can still be rolled back.
func TestProcess_LoadsBesideTheLastRelease(t *testing.T) {
	if testing.Short() || !ci.Full() {
		t.Skip("takes over two minutes")
	}
	t.Parallel()
	c, old := newCLI(t), buildRelease(t)
	c.write("burn.sh", burnScript)
	group := "group: g\nworkloads:\n"
	for i := range 6 {
		group += fmt.Sprintf("  - {key: w%d, run: [sh, -c, 'while :; do sh burn.sh; sleep %d; done']}\n", i, 1+10*i)
	}
	c.write("old.yaml", group)
	c.write("new.yaml", "load: cpu\n"+group)
	addrs := clusterAddrs(t, 3)
	var nodes []*nodeProcess
	for i, binary := range []string{"", "", old} {
		own, id, file := c.with(), fmt.Sprint("n", i+1), "new.yaml"
		if own.binary = binary; binary == old {
			file = "old.yaml"
		}
		nodes = append(nodes, own.launchNode(id, "--id", id, "--bind", addrs[i], "--bootstrap-expect", "3", "--join", addrs[(i+1)%3], "--group", file))
	}
	for _, n := range nodes {
		n.ready()
	}
	even := func() bool {
		var g wire.Group
		nodes[0].get("/v1/groups/g", &g)
		return len(g.Members) == 3 && !slices.ContainsFunc(g.Members, func(m wire.GroupMember) bool { return m.Workloads != 2 || m.Load != nil })
	}
	eventually(t, "each node has two commands", func() bool { return strings.Contains(nodes[0].text(), "command started") && even() })
	<-time.After(140 * time.Second) // a load is known after 100 s, and would move work 30 s later
	var status wire.Status
	if nodes[2].get("/v1/status", &status); !even() || status.Version != 15 {
		t.Errorf("the group has changed, or the state version is %d", status.Version)
	}
	nodes[0].says("balanced by count until")
}
