package main

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

func TestMailWaitsForMigration(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		migrations, mails := c.Observe("migrations"), c.Observe("mails")
		var migrated atomic.Bool
		migrate := func(ctx context.Context, l *miwnode.Lease) error {
			defer migrations.Begin(l)()
			switch migrations.Count() {
			case 1:
				return errors.New("the table is locked")
			case 2:
				<-ctx.Done() // until the crash
				return ctx.Err()
			}
			migrated.Store(true)
			return nil
		}
		sendMail := func(_ context.Context, l *miwnode.Lease) error {
			defer mails.Begin(l)()
			if !migrated.Load() {
				t.Error("mail was sent before the migration")
			}
			return nil
		}
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			declare(app, migrate, sendMail)
			return app.Run(ctx)
		})

		migrations.WaitCount(2)
		time.Sleep(5 * time.Second)
		for i := range c.Len() {
			if c.Node(i).ReadyErr() == nil {
				t.Errorf("node %d is ready during the migration", i)
			}
		}
		c.Crash(c.WaitOwner("migrate-v2"))
		mails.WaitCount(1)
		c.Calm()

		for i := range c.Len() { // the success is on disk
			c.Crash(i)
		}
		c.Calm()
		mails.WaitCount(mails.Count() + 1)
		if n := migrations.Count(); n != 3 {
			t.Errorf("the migration ran %d times, want 3: a failure, a crash and a success", n)
		}
	})
}
