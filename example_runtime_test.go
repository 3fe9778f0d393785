package miwnode_test

import (
	"log"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord/worker/execrt"
)

// This replica also runs the commands that operators add with "miwnode worker create".
func ExampleApp_AddRuntime() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	app.AddRuntime(execrt.Default())
	app.Main()
}
