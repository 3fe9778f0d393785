package miwnode_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/miwnode/miwnode"
)

func ExampleApp_Pause() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		lines <- "started"
		for l.Sleep(ctx, time.Hour) {
			log.Println("sending mail")
		}
		lines <- "stopped"
		return nil
	})

	runUntil(app, func(ctx context.Context) {
		fmt.Println(<-lines)
		if err := app.Pause(ctx, "mailer", "the mail server is down"); err != nil {
			log.Fatal(err)
		}
		fmt.Println(<-lines)
	})
	// Output:
	// started
	// stopped
}

func ExampleApp_Resume() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		lines <- "started"
		for l.Sleep(ctx, time.Hour) {
			log.Println("sending mail")
		}
		return nil
	})

	runUntil(app, func(ctx context.Context) {
		fmt.Println(<-lines)
		if err := app.Pause(ctx, "mailer", "maintenance"); err != nil {
			log.Fatal(err)
		}
		if err := app.Resume(ctx, "mailer"); err != nil {
			log.Fatal(err)
		}
		fmt.Println(<-lines, "again")
	})
	// Output:
	// started
	// started again
}

func ExampleApp_Trigger() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Schedule("report", "@yearly", func(ctx context.Context, r miwnode.ScheduleRun) error {
		lines <- fmt.Sprint(r.Name, ", manual: ", r.Manual)
		return nil
	})

	runUntil(app, func(ctx context.Context) {
		err := app.Trigger(ctx, "report")
		for errors.Is(err, miwnode.ErrNotFound) { // a new schedule exists once it has an owner
			time.Sleep(50 * time.Millisecond)
			err = app.Trigger(ctx, "report")
		}
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(<-lines)
	})
	// Output: report, manual: true
}
