package main

import (
	"fmt"
	"testing"
)

func TestProcess_ExecLimit(t *testing.T) {
	t.Parallel()
	c := newScriptCLI(t)
	n := c.startNode("miw-data", "--bind", clusterAddrs(t, 1)[0])
	c.run(under("k", `echo "$MIW_KEY $MIW_SLOT"`, "--limit", "1")...).ends(0).shows("k 0\n")

	var holders []*running
	for slot := range 2 {
		e := c.start(under("k", `echo "from slot $MIW_SLOT" | miwnode checkpoint set; `+untilFile, "--limit", "2", "--ttl", "5s")...)
		e.says(fmt.Sprintf("began k#%d.", slot))
		holders = append(holders, e)
	}
	c.run("leases", "--key", "k").ends(0).shows("LIMIT", "\nk#0 ", "\nk#1 ")
	c.run(under("k", "true", "--limit", "3", "--wait", "0s")...).ends(124).complains("slots in use: 2, with a limit of 2, which a holder has set")
	next := c.start(under("k", "miwnode checkpoint get", "--limit", "2")...)
	next.says(`waiting for "k": slots in use: 2, with a limit of 2; slot "k#0": exec:sh:`)
	c.write("k#1.end", "")
	holders[1].ends(0)
	next.says("from slot 1")
	next.ends(0)

	c.run("revoke", "k").ends(1).complains("is held in slots", `"k#0"`)
	_, token := n.holder("k#0")
	c.run("revoke", "k", "--token", fmt.Sprint(token)).ends(0).shows("k#0: token")
	holders[0].ends(75)
	holders[0].says(`lost the lease on "k#0"`)

	c.run(under("stalls", "exec sleep 600", "--limit", "2", "--stall-timeout", "100ms")...).ends(75).complains(`"stalls#0"`)
	n.failedWith(c, "stalls#0", "stalled: no heartbeat for 100ms")
}
