package harness

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// workerSources are the paths of the programs that catalog workers are created from.
type workerSources struct {
	Good    string // reports to the observer until it is stopped
	Done    string // exits at once
	Invalid string // fails to load

	// code behaves like Good but has no file, so it exists only where it was uploaded.
	code     string
	uploaded string // the source that refers to code
}

// WriteWorkerSources writes the programs to a cluster's directory. worker is Settings.Worker.
func WriteWorkerSources(dir string, worker []string) (workerSources, error) {
	s := workerSources{Good: filepath.Join(dir, "good.sh"), Done: filepath.Join(dir, "done.sh"), Invalid: filepath.Join(dir, "invalid")}
	// A worker does not inherit its node's environment. MIW_ADDR is DIR/NODE/miw.sock.
	good := fmt.Sprintf("#!/bin/sh\nd=${MIW_ADDR%%/*}\nexport %s=\"$d\"\nexec %s \"${d##*/}\" 100ms\n", markVariable, shellWords(worker))
	s.code = good + "# uploaded\n"
	s.uploaded = fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(s.code)))
	return s, errors.Join(
		os.WriteFile(s.Good, []byte(good), 0o755),
		os.WriteFile(s.Done, []byte("#!/bin/sh\nexit 0\n"), 0o755),
		os.WriteFile(s.Invalid, []byte("no program\n"), 0o755),
	)
}

// Weighted lists the sources for an operator to draw from.
func (s workerSources) Weighted() []string {
	return []string{s.Good, s.Good, s.Good, s.Done, s.Invalid}
}

// enableWorkers creates the pool of workers, unless the nodes could not run them.
func (h *harness) enableWorkers() error {
	if err := exec.Command(h.sources.Done).Run(); err != nil {
		return fmt.Errorf("workers: %w; they need /bin/sh and a TMPDIR that allows programs to run", err)
	}
	h.pool = &CatalogPool{Most: math.MaxInt, Alive: 6}
	return nil
}

func (h *harness) catalog(node string) CatalogEndpoint {
	if _, vacant := h.nodeID(node); vacant != nil {
		return nil
	}
	return &HTTPCatalog{HTTPEndpoint: h.API(node), Runtime: "exec"}
}

// operateWorkers starts operators that create, change and delete workers.
func (h *harness) operateWorkers(ctx context.Context) {
	if h.pool == nil {
		return
	}
	operator := func(i int, pool *CatalogPool) *CatalogOperator {
		return &CatalogOperator{
			Name: fmt.Sprintf("o%d", i), R: h.r, Rng: rand.New(rand.NewPCG(uint64(h.t.Seed), uint64(200+i))), Nodes: h.Nodes(),
			Endpoint: h.catalog, Pool: pool, Sources: h.sources.Weighted(), CallTimeout: 2 * time.Second, Pause: time.Second,
		}
	}
	// One worker is outside the pool, so its start and its code have to survive every fault.
	err := h.API(h.present()[0]).do(ctx, http.MethodPut, "/v1/artifacts", nil, strings.NewReader(h.sources.code), nil)
	if err == nil {
		_, err = operator(0, &CatalogPool{}).CreateStarted(ctx, NewWorker{Name: "permanent", Source: h.sources.uploaded})
	}
	if err != nil {
		h.r.Notef("", "create the permanent worker: %v", err)
	}
	for i := range 2 {
		o := operator(i+1, h.pool)
		h.operators.Go(func() { o.Run(h.work) })
	}
}

// AwaitWorkers waits until no worker has been loading, moving or waiting to run for
// a second, at most for limit, and returns the IDs of all workers.
func (p *Processes) AwaitWorkers(ctx context.Context, limit time.Duration) (ids []string) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	tokens := map[string]uint64{}
	for busy := p.r.Now(); p.r.Now()-busy < time.Second && sleep(ctx, 100*time.Millisecond); {
		all, err := p.API(p.present()[0]).Workers(ctx)
		if err != nil {
			busy = p.r.Now()
			continue
		}
		ids = nil
		for _, w := range all {
			ids = append(ids, w.WorkerID)
			waits := w.State == stateRunning && p.obs.Running(fsm.WorkerKey(w.WorkerID)) == 0
			if waits || w.State == stateLoading || w.Token != tokens[w.WorkerID] {
				busy, tokens[w.WorkerID] = p.r.Now(), w.Token
			}
		}
	}
	return ids
}

// recordWorkers records the final state of every worker and returns their IDs.
func (h *harness) recordWorkers(ctx context.Context) (ids []string) {
	if h.pool == nil {
		return nil
	}
	ids = h.AwaitWorkers(ctx, 40*time.Second)
	if err := CatalogAtRest(ctx, h.r, h.catalog(h.present()[0]), h.pool, ids); err != nil {
		h.r.Found(CheckRecovery, "%v", err)
	}
	return ids
}

// deleteWorkers returns the nodes to their initial load for the leak check. Events
// must no longer be recorded: a deletion would excuse a lost start.
func (h *harness) deleteWorkers(ctx context.Context, ids []string) {
	for _, id := range ids {
		if _, err := h.catalog(h.present()[0]).Change(ctx, "", "torture", WorkerChange{Kind: KindDelete, ID: id}); err != nil {
			h.r.Notef("", "delete worker %s: %v", id, err)
		}
	}
}
