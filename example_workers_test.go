package miwnode_test

import (
	"context"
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
