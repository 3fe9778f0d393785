// Command schedule sends a report every minute from one replica of a service, across crashes
// and deploys:
//
//	go run ./examples/schedule
//
// main_test.go tests the same declarations with package miwtest.
package main

import (
	"context"
	"log"
	"time"

	"github.com/miwnode/miwnode"
)

func main() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	declare(app, func(_ context.Context, r miwnode.ScheduleRun) error {
		app.Logger().Info("sending the report", "due", r.Due, "token", r.Lease.Token())
		return nil
	})
	app.Main()
}

// declare declares the service's work. It is separate from main so that tests can call it.
func declare(app *miwnode.App, send func(context.Context, miwnode.ScheduleRun) error) {
	app.Schedule("report", "* * * * *", send, func(c *miwnode.ScheduleConfig) {
		c.Missed, c.Window = miwnode.RunAll, time.Hour // catch up after an outage
		c.Timeout = 30 * time.Second
	})
}
