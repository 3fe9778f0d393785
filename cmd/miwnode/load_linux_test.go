package main

import (
	"fmt"
	"maps"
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
