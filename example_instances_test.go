package miwnode_test

import (
	"context"
	"fmt"

	"github.com/miwnode/miwnode"
)

func ExampleApp_Instances() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Singleton("census", func(ctx context.Context, _ *miwnode.Lease) error {
		live, err := app.Instances(ctx)
		for _, i := range live {
			lines <- fmt.Sprintf("this replica: %t, draining: %t", i.NodeID == app.Node().ID(), i.Draining)
		}
		return err
	})

	printNext(app, lines, 1)
	// Output: this replica: true, draining: false
}
