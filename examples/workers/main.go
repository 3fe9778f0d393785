// Command workers is a service that runs uploaded scripts and WASI modules, each on one replica:
//
//	export TOKEN=$(openssl rand -hex 16)
//	go run ./examples/workers &
//
// Once it has started:
//
//	call() { echo "Authorization: Bearer $TOKEN" | curl -H @- "$@"; }
//	id=$(call --data-binary @examples/worker/ticker.sh '127.0.0.1:8080/workers?name=ticker')
//	call 127.0.0.1:8080/workers/$id            # its state and output
//	call -T new.sh 127.0.0.1:8080/workers/$id  # replace its code with your own script
//	call -X DELETE 127.0.0.1:8080/workers/$id
//
// Whoever has the token can run commands as the service's user. Add TLS before you set ADDR to
// an address other than loopback.
package main

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord/worker/execrt"
	"github.com/miwnode/miwnode/coord/worker/wasmrt"
)

func main() {
	token := os.Getenv("TOKEN")
	if len(token) < 16 {
		log.Fatal("this service runs uploaded code: set TOKEN to at least 16 random characters")
	}
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{Addr: cmp.Or(os.Getenv("ADDR"), "127.0.0.1:8080"), Handler: declare(app, token), ReadTimeout: time.Minute}
	go func() { log.Fatal(server.ListenAndServe()) }()
	app.Main()
}

func declare(app *miwnode.App, token string) http.Handler {
	app.AddRuntime(execrt.Default())
	app.AddRuntime(wasmrt.Default())
	workers, mux := app.Workers(), http.NewServeMux()

	mux.Handle("POST /workers", handle(token, func(r *http.Request, code []byte) (string, error) {
		w, err := workers.Create(r.Context(), miwnode.WorkerSpec{Name: r.URL.Query().Get("name"), Code: code, Start: true})
		if err != nil {
			return "", err
		}
		_, err = workers.WaitLoaded(r.Context(), w.ID) // its error has the ID, for a PUT or a DELETE
		return w.ID, err
	}))
	mux.Handle("PUT /workers/{id}", handle(token, func(r *http.Request, code []byte) (string, error) {
		if err := workers.Reload(r.Context(), r.PathValue("id"), miwnode.WorkerChange{Code: code}); err != nil {
			return "", err
		}
		if _, err := workers.WaitLoaded(r.Context(), r.PathValue("id")); err != nil {
			return "", err // the old code keeps running
		}
		return "updated", workers.Start(r.Context(), r.PathValue("id")) // the old code may have been done
	}))
	mux.Handle("GET /workers/{id}", handle(token, func(r *http.Request, _ []byte) (string, error) {
		w, err := workers.Get(r.Context(), r.PathValue("id"))
		if err != nil {
			return "", err
		}
		logs, err := workers.Logs(r.Context(), w.ID, 20)
		text := w.State.String()
		for _, line := range logs.Lines {
			text += fmt.Sprintf("\n%q", line.Text)
		}
		return text, err
	}))
	mux.Handle("DELETE /workers/{id}", handle(token, func(r *http.Request, _ []byte) (string, error) {
		return "deleted", workers.Delete(r.Context(), r.PathValue("id"))
	}))
	return mux
}

// handle checks the token, reads the body and responds with the result of f.
func handle(token string, f func(r *http.Request, body []byte) (string, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+token)) != 1 {
			http.Error(w, "send the header Authorization: Bearer TOKEN", http.StatusUnauthorized)
			return
		}
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 16<<20))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), time.Minute) // without a quorum, calls wait
		defer cancel()
		switch text, err := f(r.WithContext(ctx), body); {
		case err == nil:
			fmt.Fprintln(w, text)
		case errors.Is(err, miwnode.ErrNotFound):
			http.Error(w, err.Error(), http.StatusNotFound)
		case errors.Is(err, miwnode.ErrAlreadyExists):
			http.Error(w, err.Error(), http.StatusConflict)
		case errors.Is(err, miwnode.ErrInvalidArgument), errors.Is(err, miwnode.ErrLoadFailed):
			http.Error(w, err.Error(), http.StatusBadRequest)
		default:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	}
}
