//go:build unix

// Command adoption is the service of docs/adoption.md. Its argument is the release: 0, 1 or 2.
package main

import (
	"context"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/miwnode/miwnode"
)

var events = slog.New(slog.NewJSONHandler(os.Stdout, nil))

func main() {
	mux := http.NewServeMux()
	go func() { log.Fatal(http.ListenAndServe(":8080", mux)) }()
	if os.Args[1] == "0" {
		mux.HandleFunc("GET /ready", func(http.ResponseWriter, *http.Request) {})
		ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
		defer stop()
		for ; ctx.Err() == nil; time.Sleep(time.Second) {
			if err := withOldLock(ctx, sendMail); err != nil {
				log.Fatal(err)
			}
		}
		return
	}
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	if os.Args[1] == "1" {
		app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error { return withOldLock(l.UntilDrain(ctx), sendMail) })
	} else {
		app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error { return sendMail(l.UntilDrain(ctx)) })
		app.Once("migrate", func(context.Context, *miwnode.Lease) error { events.Info("migrated"); return nil })
	}
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if err := app.ServingErr(); err != nil {
			log.Println("not ready:", err)
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	app.Main()
}

// withOldLock runs job unless another pod has locked the shared directory.
func withOldLock(ctx context.Context, job func(context.Context) error) error {
	dir, err := os.Open("/lock")
	if err != nil {
		return err
	}
	defer dir.Close()
	if syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil {
		return nil
	}
	return job(ctx)
}

// sendMail lasts as long as the pause between jobs, so that replicas without a common lock overlap.
func sendMail(ctx context.Context) error {
	events.Info("job began")
	defer events.Info("job ended")
	select {
	case <-time.After(2 * time.Second):
	case <-ctx.Done():
	}
	return nil
}
