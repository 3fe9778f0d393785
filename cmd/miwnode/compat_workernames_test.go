package main

import (
	"context"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/node"
)

// storeWorkersNamedText writes a data directory at the last state version that allowed workers to share a name.
func storeWorkersNamedText(t *testing.T, dir, bind string, ids ...string) {
	cfg := node.Config{DataDir: dir, Bind: bind}
	node.SetTestHooks(&cfg, failpoint.Hooks{Version: stateversion.WorkerNames - 1})
	n, err := node.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	stopped := make(chan error, 1)
	go func() { stopped <- n.Run(ctx) }()
	eventually(t, "the node is ready", func() bool { return n.ReadyErr() == nil })
	for _, id := range ids {
		mustApply(t, n, &fsm.CreateWorker{WorkerId: id, Name: "text", Runtime: "func", Source: "text"})
	}
	stop()
	if err := <-stopped; err != nil {
		t.Fatal(err)
	}
}

func TestProcess_UpgradeKeepsWorkersThatShareAName(t *testing.T) {
	t.Parallel()
	c, bind := newCLI(t), clusterAddrs(t, 1)[0]
	first, second := "w"+strings.Repeat("a", 26), "w"+strings.Repeat("b", 26)
	storeWorkersNamedText(t, c.path("data"), bind, first, second)
	c.write("job.sh", "#!/bin/sh\n")
	n := c.startNode("data", "--bind", bind)

	n.commandLine.run("worker", "create", "text", "--source", "job.sh", "--wait").ends(1).complains("already exists")
	n.commandLine.run("worker", "stop", "text").ends(2).complains(`"text" is ambiguous`, "use the full ID")
	n.commandLine.run("events", "--key", "text").ends(2).complains("2 workers are named text", "workers/"+first)
	n.commandLine.run("worker", "delete", first).ends(0)
	n.commandLine.run("worker", "stop", "text").ends(0)
}
