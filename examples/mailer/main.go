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
	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		for l.Sleep(ctx, time.Second) { // false when the work must move
			log.Println("sending mail with token", l.Token())
		}
		return nil
	})
	app.Main()
}
