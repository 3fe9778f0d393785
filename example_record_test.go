package miwnode_test

import (
	"context"
	"log"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
)

// Each run of the singleton is recorded, and "miwnode jobs mailer" shows the recent ones.
func ExampleApp_Cluster() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		_, err := coord.Record(ctx, app.Cluster(), coord.Execution{Lease: l, Outcome: "sent"})
		return err
	})
	app.Main()
}
