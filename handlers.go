package miwnode

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"sync"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/config/credential"
)

// ServingErr returns nil if the replica may take traffic, and otherwise the reason. Use it in the
// readiness endpoint of a service that does more than its declared work. It halts the rollout of
// a release that cannot join the cluster, but neither a lost quorum, a crash during that, nor the
// rollout that adds miwnode makes it fail. See [node.Node.ServingErr] for the conditions.
func (a *App) ServingErr() error { return a.svc.Node.ServingErr() }

// ProbeHandler serves GET /healthz, /readyz, /servingz and /metrics without a token, and nothing else.
// Like the admin handlers, it responds with status 503 until Run is called.
func (a *App) ProbeHandler() http.Handler {
	return a.onceListening(func() http.Handler { return api.HealthHandler(a.svc.Node, a.svc.APIOptions()...) })
}

// AdminHandler serves the HTTP API and the dashboard. Clients must send a token from TokenFile,
// ReadTokenFile or ClientTokenFile of Config.API, and get that file's role. It returns an error
// if none of them is set. Under miwtest, which has no token file, it accepts no token.
func (a *App) AdminHandler() (http.Handler, error) {
	if !a.cfg.HasTokenFile() && !a.svc.Simulated() {
		return nil, errors.New("the admin handler needs a token: set MIW_API_TOKEN_FILE or Config.API.TokenFile, or put InsecureAdminHandler behind your own authentication")
	}
	return a.onceListening(func() http.Handler { return a.admin }), nil
}

// InsecureAdminHandler is like [App.AdminHandler], but requires no token. Anyone who can call
// it controls the cluster, and can run code on every node that runs exec workers.
func (a *App) InsecureAdminHandler() http.Handler {
	return a.onceListening(func() http.Handler {
		advice := api.WithTokenAdvice("InsecureAdminHandler", "keep it behind your own authentication, or use AdminHandler and set MIW_API_TOKEN_FILE")
		return api.Handler(a.svc.Node, append(a.svc.APIOptions(), api.WithInsecure(), advice)...)
	})
}

// onceListening defers the creation of a handler, which depends on the declarations.
func (a *App) onceListening(create func() http.Handler) http.Handler {
	handler := sync.OnceValue(create)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !syncutil.IsClosed(a.listening) {
			http.Error(w, "the node has not been started", http.StatusServiceUnavailable)
			return
		}
		handler().ServeHTTP(w, r)
	})
}

// openAdmin creates the handler of AdminHandler.
func (a *App) openAdmin() (err error) {
	if a.svc.Simulated() {
		a.admin = api.Handler(a.svc.Node, api.WithToken(rand.Text()))
	} else if a.cfg.HasTokenFile() {
		a.admin, err = a.svc.API().Handler()
		a.svc.Go(a.watchTokens)
	}
	return err
}

// watchTokens reloads the token files. An App cannot wait for SIGHUP, which belongs to its
// program.
func (a *App) watchTokens(ctx context.Context) {
	failing := false
	for syncutil.Sleep(ctx, credential.ReloadInterval) == nil {
		changed, err := a.svc.API().Reload()
		if len(changed) > 0 {
			a.svc.Log.Info("reloaded the API credentials", "changed", changed)
		}
		if err != nil && !failing {
			a.svc.Log.Error("cannot reload the API credentials, keeping the previous ones", "error", err)
		}
		failing = err != nil
	}
}
