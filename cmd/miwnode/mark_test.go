package main

import (
	"testing"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func TestMarks_RespondWithTheGivenName(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0", "--id", "n0")
	var list wire.Instances
	eventually(t, "the instance has joined", func() bool {
		n.do("GET", "/v1/instances", nil, &list)
		return len(list.Instances) == 1
	})
	id := list.Instances[0].InstanceID
	for given, name := range map[string]string{"n0": "n0", id: cli.ShortID(id)} {
		n.commandLine.run("cordon", given).ends(0).shows(name + ": cordoned")
		n.commandLine.run("uncordon", given).ends(0).shows(name + ": uncordoned")
		n.commandLine.run("undrain", given).ends(0).shows(name + ": was not draining")
		n.commandLine.run("drain", given).ends(0).shows(name + ": draining")
		n.commandLine.run("drain", given, "--wait").ends(0).shows(name + ": drained")
		n.commandLine.run("drain", given, "--wait", "-o", "json").ends(0).shows(id)
		n.commandLine.run("undrain", given).ends(0).shows(name + ": undrained")
	}
}
