package miwnode_test

import (
	"context"
	"log"
	"net/http"

	"github.com/miwnode/miwnode"
)

// The first release of a service that moves its work from another lock to miwnode.
func ExampleApp_ServingErr() {
	var ( // the service's existing code
		sendMail    func(context.Context) error
		withOldLock func(context.Context, func(context.Context) error) error
	)
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		return withOldLock(l.UntilDrain(ctx), sendMail)
	})
	mux := http.NewServeMux()
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if err := app.ServingErr(); err != nil {
			log.Println("not ready:", err)
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	go func() { log.Fatal(http.ListenAndServe(":8080", mux)) }()
	app.Main()
}
