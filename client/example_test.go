package client_test

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"time"

	"github.com/miwnode/miwnode/client"
)

// migrate stands for work that stops when ctx is done, and passes the token with every write.
func migrate(ctx context.Context, token uint64) error { return nil }

// consume stands for the work on one shard.
func consume(ctx context.Context, shard string, token uint64) error { return nil }

func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	err := func() error {
		cfg, err := client.FromEnv()
		if err != nil {
			return err
		}
		c, err := client.New(cfg)
		if err != nil {
			return err
		}
		defer c.Close()

		lease, err := c.Acquire(ctx, "migration")
		if err != nil {
			return err
		}
		defer lease.Release(context.Background())
		return migrate(lease.Context(), lease.Token())
	}()
	if err != nil {
		log.Print(err)
	}
}

// Every host starts the job at about the same time, and one runs it.
func ExampleWithMinHold() {
	c, err := client.New(client.Config{Addrs: []string{"/var/lib/miwnode/miw.sock"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	lease, err := c.Acquire(context.Background(), "nightly", client.Try(), client.WithMinHold(5*time.Minute))
	if errors.Is(err, client.ErrHeld) {
		return // another host runs it, or just has
	}
	if err == nil {
		defer lease.Release(context.Background())
		err = migrate(lease.Context(), lease.Token())
	}
	if err != nil {
		log.Print(err)
	}
}

func ExampleClient_Join() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	c, err := client.New(client.Config{
		Addrs:     []string{"https://n1:7480", "https://n2:7480", "https://n3:7480"},
		TokenFile: "api.token",
		TLSCA:     "ca.crt",
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	err = func() error {
		err := c.PutGroup(ctx, client.Group{Name: "shards", Workloads: []client.Workload{{Key: "a"}, {Key: "b"}}})
		if err != nil {
			return err
		}
		return c.Join(ctx, client.Member{Group: "shards"}, func(ctx context.Context, shard string, l *client.Lease) error {
			return consume(ctx, shard, l.Token())
		})
	}()
	if err != nil {
		log.Print(err)
	}
}
