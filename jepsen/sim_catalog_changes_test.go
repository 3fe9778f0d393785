package jepsen_test

import (
	"context"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// workerChanges adds changes of settings, rollbacks and repairs to the catalog simulation. The
// history records each as a reload.
type workerChanges struct {
	mu      sync.Mutex
	counts  map[string]int
	lastRun map[string]worker.Program // by worker ID
}

func (c *workerChanges) count(what string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		c.counts[what]++
	}
}

// previousSource returns the source that a rollback of w must load, or "".
func previousSource(w *fsm.Worker) string {
	if w.Current == nil {
		return ""
	}
	if w.Next != nil {
		return w.Current.Text
	}
	for _, s := range slices.Backward(w.History) {
		if s.Text != w.Current.Text {
			return s.Text
		}
	}
	return ""
}

// reload is a rollback if that loads the requested source. Otherwise it mostly changes the settings
// too, to values that name the call and its source.
func (e *simCatalog) reload(ctx context.Context, by string, c harness.WorkerChange, options []worker.Option) (etag uint64, err error) {
	changes, draw := e.s.cfg.catalog.changes, crc32.ChecksumIEEE([]byte(by))%4
	w, known := e.l.n.View().Worker(c.ID)
	switch {
	case changes == nil, draw == 3:
		return e.cat.Reload(ctx, c.ID, worker.Source{Text: c.Source}, options...)
	case known && c.Etag == 0 && c.Source != "" && c.Source == previousSource(w):
		etag, err = e.cat.Rollback(ctx, c.ID, append(options, worker.IfEtag(w.Etag))...)
		changes.count("rollbacks", err)
		return etag, err
	}
	s := worker.Settings{Args: []string{by}, Env: map[string]string{"CALL": by, "SOURCE": c.Source}, Restart: worker.RestartNever}
	if c.Source != "crash" {
		s.Restart = []string{worker.RestartAlways, worker.RestartOnFailure, worker.RestartNever}[draw]
	}
	etag, err = e.cat.Reload(ctx, c.ID, worker.Source{Text: c.Source}, append(options, worker.With(s))...)
	changes.count("settings", err)
	return etag, err
}

// repairWorkers, in a bubble, breaks workers, rolls them back and reloads the failed ones.
func (s *simCluster) repairWorkers(ctx context.Context) {
	rng := rand.New(rand.NewPCG(uint64(s.cfg.seed), 0x726570))
	var endpoint harness.CatalogEndpoint
	o := &harness.CatalogOperator{Name: "repair", R: s.r, Endpoint: func(string) harness.CatalogEndpoint { return endpoint }}
	for ; ctx.Err() == nil; time.Sleep(2 * time.Second) {
		p := s.any()
		if endpoint = s.catalogEndpoint(s.names[rng.IntN(len(s.names))]); p == nil || endpoint == nil {
			continue
		}
		all := slices.SortedFunc(p.n.View().Workers(""), func(a, b *fsm.Worker) int { return strings.Compare(a.Name, b.Name) })
		for _, w := range all {
			source := []string{"crash", previousSource(w), previousSource(w)}[rng.IntN(3)]
			if w.State == fsm.WorkerFailed {
				source = "good"
			} else if source == "" || rng.IntN(len(all)) > 0 {
				continue
			}
			limit, cancel := context.WithTimeout(ctx, 2*time.Second)
			err := o.Do(limit, "", harness.WorkerChange{Kind: harness.KindReload, ID: w.ID, Source: source})
			if cancel(); w.State == fsm.WorkerFailed {
				s.cfg.catalog.changes.count("repairs", err)
			}
		}
	}
}

// checkRunSettings fails if a run has other settings than its code was loaded with, or those that
// came with code that cannot load.
func (s *simCluster) checkRunSettings(p worker.Program, r worker.Run) {
	if with := r.Env["SOURCE"]; with == "bad" || with == "hung" || !maps.Equal(r.Env, p.Env) || strings.Join(r.Args, " ") != r.Env["CALL"] {
		s.t.Errorf("worker %s runs %s with %v and %v; it was loaded with %v", r.Name, p.Source, r.Args, r.Env, p.Env)
	}
	if c := s.cfg.catalog.changes; c != nil && r.Lease.Valid() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.lastRun[r.WorkerID] = p
	}
}

// outdatedWorkers returns the started workers whose last run had other code or settings than v has.
func (c *workerChanges) outdatedWorkers(v *fsm.View) (names []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for w := range v.Workers("") {
		if p := c.lastRun[w.ID]; w.Wanted() && (p.Source != w.Current.Text || !slices.Equal(p.Args, w.Args)) {
			names = append(names, w.Name)
		}
	}
	return names
}
