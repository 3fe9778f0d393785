package main

import (
	"testing"

	"github.com/miwnode/miwnode/api"
)

func TestMarks_RespondWithTheGivenName(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0", "--id", "n0")
	var list api.Instances
	eventually(t, "the instance has joined", func() bool {
		n.do("GET", "/v1/instances", nil, &list)
		return len(list.Instances) == 1
	})
	id := list.Instances[0].InstanceID
	for given, name := range map[string]string{"n0": "n0", id: shortID(id)} {
		n.cli.run("cordon", given).ends(0).shows(name + ": cordoned")
		n.cli.run("uncordon", given).ends(0).shows(name + ": uncordoned")
		n.cli.run("undrain", given).ends(0).shows(name + ": was not draining")
		n.cli.run("drain", given).ends(0).shows(name + ": draining")
		n.cli.run("drain", given, "--wait").ends(0).shows(name + ": drained")
		n.cli.run("drain", given, "--wait", "-o", "json").ends(0).shows(id)
		n.cli.run("undrain", given).ends(0).shows(name + ": undrained")
	}
}
