package main

import (
	"context"
	"log"

	"github.com/miwnode/miwnode"
)

func main() {
	app, err := miwnode.New(miwnode.FromEnv()) // the MIW_* variables; with none, one local node
	if err != nil {
		log.Fatal(err)
	}
	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		log.Println("sending mail with fencing token", l.Token())
		return nil // runs again in 2s; ctx ends before another replica can get the lease
	})
	app.Schedule("report", "@every 1s", func(ctx context.Context, r miwnode.ScheduleRun) error {
		log.Println("writing the report for", r.Due.Unix())
		return nil
	})
	app.Main() // until SIGTERM, which hands the work over
}
