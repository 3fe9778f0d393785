// Command migration migrates a database before any replica sends mail. Run it twice to see that
// the cluster remembers the migration.
package main

import (
	"context"
	"log"

	"github.com/miwnode/miwnode"
)

func main() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	declare(app, migrate, sendMail)
	app.Main()
}

func declare(app *miwnode.App, migrate, sendMail func(context.Context, *miwnode.Lease) error) {
	app.Once("migrate-v2", migrate)   // one replica runs it, and retries until it succeeds
	app.Singleton("mailer", sendMail) // waits for the migration, as readiness does
}

// migrate must be safe to repeat. It runs again if its replica crashes before the success is
// recorded, and in a new cluster.
func migrate(context.Context, *miwnode.Lease) error {
	log.Println("ALTER TABLE mail ADD COLUMN IF NOT EXISTS sent_at timestamptz")
	return nil
}

func sendMail(_ context.Context, l *miwnode.Lease) error {
	log.Println("sending mail with fencing token", l.Token())
	return nil // runs again in 2s
}
