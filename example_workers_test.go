package miwnode_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/miwnode/miwnode"
)

// The script runs on a replica that has added the exec runtime.
func ExampleApp_Workers() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	go func() { // the calls wait for Main
		ctx, script := context.Background(), []byte("#!/bin/sh\necho importing\n")
		w, err := app.Workers().Create(ctx, miwnode.WorkerSpec{Name: "import", Code: script, Start: true})
		if err == nil {
			_, err = app.Workers().WaitLoaded(ctx, w.ID)
		}
		if err != nil {
			log.Print(err)
		}
	}()
	app.Main()
}

func ExampleApp_Drain() {
	var app *miwnode.App // running in another goroutine
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := app.Drain(ctx); err != nil {
		log.Fatal(err)
	}
	log.Print("no work runs on this replica")
}

func ExampleApp_Undrain() {
	var app *miwnode.App // running in another goroutine, and drained
	if err := app.Undrain(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func ExampleWorkers_Events() {
	app, cleanup := newExampleApp()
	defer cleanup()
	running := make(chan struct{}, 1)
	app.Worker("indexer", func(ctx context.Context, r miwnode.WorkerRun) error {
		running <- struct{}{}
		<-r.Lease.UntilDrain(ctx).Done()
		return nil
	})

	runUntil(app, func(ctx context.Context) {
		<-running
		events := app.Workers().Events(ctx) // reports the changes from here on
		if err := errors.Join(app.Workers().Stop(ctx, "indexer"), app.Workers().Delete(ctx, "indexer")); err != nil {
			log.Fatal(err)
		}
		for event, err := range events {
			if err != nil {
				log.Fatal(err)
			}
			fmt.Println(event.Type, event.Name)
			if event.Type == "worker.deleted" {
				break
			}
		}
	})
	// Output:
	// worker.stopped indexer
	// worker.deleted indexer
}
