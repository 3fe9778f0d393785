package miwgocron_test

import (
	"context"
	"log"
	"time"

	"github.com/go-co-op/gocron/v2"

	miwgocron "github.com/miwnode/miwnode/contrib/gocron"
	"github.com/miwnode/miwnode/coord"
)

func report(_ context.Context, lease *coord.Lease) error {
	log.Print("writing the report with token ", lease.Token())
	return nil
}

func ExampleLocker() {
	_ = func(ctx context.Context, node coord.Cluster) error {
		locker, err := miwgocron.NewLocker(node, 30*time.Second)
		if err != nil {
			return err
		}
		s, err := gocron.NewScheduler(gocron.WithDistributedLocker(locker))
		if err != nil {
			return err
		}
		_, err = s.NewJob(gocron.CronJob("*/5 * * * *", false), locker.Task("report", report), gocron.WithName("report"))
		if err != nil {
			return err
		}
		s.Start()
		<-ctx.Done()
		return s.Shutdown()
	}
}

func ExampleElector() {
	_ = func(ctx context.Context, node coord.Cluster) error {
		elector, err := miwgocron.NewElector(node, "scheduler")
		if err != nil {
			return err
		}
		s, err := gocron.NewScheduler(gocron.WithDistributedElector(elector))
		if err != nil {
			return err
		}
		defer s.Shutdown()
		_, err = s.NewJob(gocron.DurationJob(5*time.Minute), elector.Task(report))
		if err != nil {
			return err
		}
		s.Start()
		return elector.Run(ctx)
	}
}
