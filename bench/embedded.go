//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/load"
)

// loadRequest asks a process that embeds a node to run callers. It is sent on standard input.
type loadRequest struct {
	Callers  int
	Duration time.Duration
	Result   string // the file for the latencies
}

// serveEmbedded runs an application that embeds a node.
func serveEmbedded(ctx context.Context, role string) error {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		return err
	}
	if role == roleSingleton {
		app.Singleton(singletonKey, func(_ context.Context, l *miwnode.Lease) error {
			return recordTerm(app.Node().DataDir(), l.Draining())
		})
		return app.Run(ctx)
	}
	failed := make(chan error, 2)
	go func() { failed <- app.Run(ctx) }()
	go func() {
		if err := runCallers(ctx, app); err != nil {
			failed <- err
		}
	}()
	return <-failed
}

// runCallers serves one loadRequest.
func runCallers(ctx context.Context, app *miwnode.App) error {
	var req loadRequest
	if err := json.NewDecoder(os.Stdin).Decode(&req); err != nil {
		return err
	}
	keys := make([]string, req.Callers)
	for i := range keys {
		keys[i] = fmt.Sprintf("pairs/%d/%d", os.Getpid(), i)
	}
	// Quantiles cannot be combined, so the parent needs the latencies themselves.
	latencies := make([][]time.Duration, req.Callers)
	warm := time.Now().Add(req.Duration / 5)
	_, err := load.Repeat(ctx, req.Duration, req.Callers, func(ctx context.Context, caller int) error {
		begin := time.Now()
		l, err := coord.Acquire(ctx, app.Cluster(), keys[caller])
		if err != nil {
			return err
		}
		err = l.Release(ctx)
		if begin.After(warm) {
			latencies[caller] = append(latencies[caller], time.Since(begin))
		}
		return err
	})
	if err != nil {
		return err
	}
	text, _ := json.Marshal(slices.Concat(latencies...)) // only numbers
	return os.WriteFile(req.Result, text, 0o600)
}

// embeddedPairs makes the servers' own processes acquire and release keys.
func embeddedPairs(ctx context.Context, servers []*server, callers placement, d time.Duration) (load.Row, error) {
	for i, s := range servers {
		if err := json.NewEncoder(s.stdin).Encode(loadRequest{callers[i], d, s.Dir + ".json"}); err != nil {
			return load.Row{}, err
		}
	}
	if err := syncutil.Sleep(ctx, d/5+d); err != nil {
		return load.Row{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, sessionTTL)
	defer cancel()
	var all []time.Duration
	for _, s := range servers {
		var latencies []time.Duration
		err := localcluster.Retry(ctx, func(context.Context) error {
			text, err := os.ReadFile(s.Dir + ".json")
			return errors.Join(err, json.Unmarshal(text, &latencies))
		})
		if err != nil {
			return load.Row{}, fmt.Errorf("server %d has no result: %w", s.Index, err)
		}
		all = append(all, latencies...)
	}
	return load.Row{PerS: float64(len(all)) / d.Seconds(), P50: load.MS(load.Quantile(all, 0.5)), P99: load.MS(load.Quantile(all, 0.99))}, nil
}
