// This program runs one gocron job under a lease, prints the lease, and exits.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/miwnode/miwnode"
	miwgocron "github.com/miwnode/miwnode/contrib/gocron"
	"github.com/miwnode/miwnode/coord"
)

func main() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	app, err := miwnode.New(miwnode.FromEnv())
	check(err)
	locker, err := miwgocron.NewLocker(app.Cluster(), 30*time.Second)
	check(err)
	s, err := gocron.NewScheduler(gocron.WithDistributedLocker(locker))
	check(err)
	_, err = s.NewJob(gocron.DurationJob(time.Second), locker.Task("job", func(_ context.Context, l *coord.Lease) error {
		fmt.Println(l.Key(), l.Token())
		stop()
		return nil
	}), gocron.WithName("job"))
	check(err)
	s.Start()
	check(app.Run(ctx))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
