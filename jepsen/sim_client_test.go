package jepsen_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The number of client seeds at full size, without and with the race detector.
const (
	clientSeeds = 40
	clientRaced = 2
)

// serveAPI gives a process the API handler and the planner of `miwnode start`.
func (s *simCluster) serveAPI(p *simProcess) error {
	p.api = api.Handler(p.n, api.WithInsecure(), api.WithLogger(slog.New(slog.DiscardHandler)))
	planner, err := coord.NewPlanner(p.n)
	if err == nil {
		ctx := s.during(p)
		s.wg.Go(func() { _ = planner.Run(ctx) })
	}
	return err
}

// HTTPNetwork returns the network of the Go clients, for the HTTP faults.
func (s *simCluster) HTTPNetwork() *harness.HTTPNetwork { return s.http }

// serveHTTP passes a request to the API handler of a node.
func (s *simCluster) serveHTTP(ctx context.Context, req harness.HTTPRequest) (harness.HTTPResponse, error) {
	p := s.processOf(req.Node)
	if p == nil {
		return harness.HTTPResponse{}, errors.New("connection refused")
	}
	recorder := httptest.NewRecorder()
	err := (&simEndpoint{s: s, name: req.Node, l: p}).through(ctx, func(ctx context.Context) error {
		conn, disconnect := context.WithCancel(ctx)
		defer disconnect()
		r := req.Head.Clone(conn)
		r.Body = io.NopCloser(bytes.NewReader(req.Body))
		var w http.ResponseWriter = recorder
		if req.FailWrite {
			w = failingWriter{recorder, disconnect}
		}
		p.api.ServeHTTP(w, r)
		return ctx.Err()
	})
	return harness.HTTPResponse{Status: recorder.Code, Header: recorder.Header(), Body: recorder.Body.Bytes()}, err
}

// failingWriter delivers what is written, but tells the handler that the connection broke.
type failingWriter struct {
	http.ResponseWriter
	disconnect func()
}

func (w failingWriter) Write(b []byte) (int, error) {
	defer w.disconnect()
	n, _ := w.ResponseWriter.Write(b)
	return n, io.ErrClosedPipe
}

func (failingWriter) FlushError() error { return io.ErrClosedPipe }

// goClients creates the Go clients.
func (s *simCluster) goClients() *harness.GoClients {
	s.http = harness.NewHTTPNetwork(s.r, s.cfg.seed, s, s.serveWithDefects)
	g, err := harness.NewGoClients(s.http, harness.GoClientsConfig{Seed: s.cfg.seed, Margin: s.cfg.timing.Margin, Drift: true})
	if err != nil {
		s.t.Fatal(err)
	}
	return g
}

type serveFunc func(context.Context, harness.HTTPRequest) (harness.HTTPResponse, error)

// simulateClients runs one seed of the Go clients. HTTP faults have a schedule of their own.
func simulateClients(t *testing.T, cfg simConfig, faults []harness.Fault) (h *harness.History, steps []harness.Step, extra []harness.Verdict) {
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(uint64(cfg.seed), 0x6c6f6164))
		length := 28*time.Second + time.Duration(rng.Int64N(int64(12*time.Second)))
		s := newSim(t, cfg)
		if steps = cfg.steps; steps == nil {
			ofNodes := slices.DeleteFunc(slices.Clone(faults), func(f harness.Fault) bool { return harness.IsHTTPFault(f.Name) })
			if len(ofNodes) > 0 {
				steps = harness.Schedule(cfg.seed, ofNodes, s.names, length)
			}
			steps = harness.WithHTTPFaults(steps, cfg.seed, faults, length)
		}
		if !s.ready(30 * time.Second) {
			t.Error("the cluster was not ready within 30 s")
		}
		clients := s.goClients()
		clients.Start()
		(&harness.Nemesis{C: s, R: s.r, Faults: faults}).Run(s.ctx, steps)
		s.mend()
		clients.Settle(s.ctx)
		clients.Close()
		h, extra = s.finish()
	})
	return h, steps, extra
}

// TestSimClient runs package client against the API handlers of 1 to 5 nodes, under HTTP faults.
// Most seeds add the faults of TestSim. In the others, sessions live longer.
func TestSimClient(t *testing.T) {
	var totals replay.Totals
	checkTotals(t, &totals, func(n map[string]int) {
		for _, name := range harness.ActivityNames() {
			if seeds := n["seeds"]; seeds >= clientSeeds && n[name] < seeds/4 {
				t.Errorf("too little activity: %d %s in %d seeds", n[name], name, seeds)
			}
		}
	})
	counting := func(t *testing.T, cfg simConfig, faults []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict) {
		h, steps, extra := simulateClients(t, cfg, faults)
		totals.Add("seeds", 1)
		totals.AddAll(h.Activity())
		return h, steps, extra
	}
	runSeeds(t, clientSeeds, clientRaced, func(seed int64) seedRun {
		cfg := simConfig{seed: seed, name: "Go clients", api: true, nodes: []int{3, 3, 5, 1, 3, 2, 4}[seed%7], handles: harness.GoKeys[7:]}
		cfg.hooks = func(_ string, h *failpoint.Hooks) { h.SnapshotEntries *= 5 } // the clients write much
		faults := harness.SimHTTPFaults()
		if cfg.nodes > 1 && seed%5 > 0 {
			faults = append(faults, simFaults()...)
		}
		return seedRun{run: counting, faults: faults, cfg: cfg}
	}, func(c harness.Counts) bool { return c.Grants >= 20 && c.Runs >= 20 && c.Faults >= 4 }, &totals)
}
