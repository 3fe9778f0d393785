package worker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/codestore"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

// Cluster is the part of a node that a Catalog uses. *node.Node implements it, and documents the methods.
type Cluster interface {
	coord.Cluster
	Node
	ServeOutput(handler func(query []byte) (reply []byte, err error))
}

// Catalog loads workers on one instance and runs those that the workers group grants to it. It
// embeds a Client, so it can also read and change the catalog. It is safe for concurrent use.
type Catalog struct {
	*Client
	c            Cluster
	cfg          Config
	log          *slog.Logger
	runtimes     map[string]Runtime
	provides     map[string]bool
	coordinator  *coord.Coordinator
	slots        chan struct{} // semaphore for Config.MaxLoads
	suspectSlot  chan struct{} // semaphore of one, for loads suspected of killing their drivers
	loads        atomic.Int64  // loads in progress
	cache        unitCache
	output       logStore
	running      atomic.Bool
	loadRequests chan string    // IDs of workers created or reloaded through this Catalog
	loadCalls    sync.WaitGroup // calls of fetchAndLoad, including abandoned ones
}

// NewCatalog returns a Catalog for the instance c. Each option may change the configuration:
//
//	worker.NewCatalog(n, func(c *worker.Config) {
//		c.Runtimes = []worker.Runtime{worker.Funcs(map[string]func(context.Context, worker.Run) error{"mail": mail})}
//	})
//
// All configuration errors are reported together, as fsm.ErrInvalidArgument.
func NewCatalog(c Cluster, options ...func(*Config)) (*Catalog, error) {
	var cfg Config
	optionErr := usercode.Apply(&cfg, options)
	err := errors.Join(optionErr, cfg.Validate())
	if c == nil {
		err = errors.Join(err, errors.New("cluster is nil"))
	}
	if err != nil {
		return nil, invalid("worker catalog", err)
	}
	cfg = cfg.withDefaults(c)
	cat := &Catalog{
		Client: NewClient(c), c: c, cfg: cfg, log: cfg.Logger,
		runtimes: make(map[string]Runtime), provides: make(map[string]bool),
		slots: make(chan struct{}, cfg.MaxLoads), suspectSlot: make(chan struct{}, 1), loadRequests: make(chan string, 1024),
		output: logStore{c: c, buffers: make(map[logKey]*logBuffer)},
	}
	_, standard := cfg.Artifacts.(*ArtifactFetcher)
	cat.customFetcher = cfg.Artifacts != nil && !standard
	group := coord.Group{Name: fsm.WorkersGroup, Rebalance: coord.RebalanceGraceful}
	for _, r := range cfg.Runtimes {
		cat.runtimes[r.Name()] = r
		for _, p := range r.Provides() {
			cat.provides[p] = true
			group.Runtimes = append(group.Runtimes, p)
		}
	}
	cat.cache.unload = cat.unload
	cat.coordinator, err = coord.NewCoordinator(c, group, cat.supervise, func(cc *coord.CoordinatorConfig) {
		cc.Prepare, cc.Forget = cat.prepare, cat.forget
		cc.PrepareTimeout = cfg.LoadTimeout
		cc.DrainTimeout, cc.KillTimeout, cc.Stuck = cfg.DrainTimeout, cfg.KillTimeout, cfg.Stuck
		cc.Planning, cc.Logger = cfg.Planning, cfg.Logger
	})
	if err != nil {
		return nil, fmt.Errorf("worker catalog: %w", err)
	}
	return cat, nil
}

// Run loads and runs workers until ctx is done or the node closes. It then abandons its loads
// for other instances to take over, gives runs up to the drain timeout to finish, releases
// their workers and returns nil.
//
// No action or failure of a worker makes Run return.
//
// Run returns coord.ErrRunning if it is already running, and fsm.ErrWrongState if another
// Catalog is running on the same node.
func (c *Catalog) Run(ctx context.Context) error {
	if !c.running.CompareAndSwap(false, true) {
		return coord.ErrRunning
	}
	defer c.running.Store(false)
	defer asynclog.Flush(c.log)
	defer c.c.AddAttentionSource(c.overrideFindings)()
	loads, end := context.WithCancel(ctx)
	var tasks sync.WaitGroup
	tasks.Go(func() { newLoadScheduler(c).run(loads) })
	tasks.Go(func() { c.output.sweep(loads) })
	err := c.coordinator.Run(ctx)
	end()
	tasks.Wait()
	c.cache.clear()
	c.awaitLoadCalls()
	return err
}

// awaitLoadCalls waits up to KillTimeout for cancelled loads to return.
func (c *Catalog) awaitLoadCalls() {
	done := make(chan struct{})
	go func() {
		c.loadCalls.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(c.cfg.KillTimeout):
		c.log.Error("cancelled loads have not returned; abandoning them", slog.Duration("after", c.cfg.KillTimeout))
	}
}

// Create records a worker like Client.Create, and makes this instance the first to try loading
// it. If this instance has the worker's runtime, the runtime checks the Spec first. If Source
// is a path, Create reads the file and records its digest, by which other instances fetch the
// code.
func (c *Catalog) Create(ctx context.Context, s Spec, options ...Option) (Worker, error) {
	err := c.Check(s)
	if err != nil {
		return Worker{}, err
	}
	if s.SHA256, err = c.digest(ctx, s.Runtime, s.Source, s.SHA256); err != nil {
		return Worker{}, invalid(fmt.Sprintf("create worker %q", s.Name), err)
	}
	w, err := c.Client.Create(ctx, s, options...)
	if err == nil {
		c.requestLoad(w.ID)
	}
	return w, err
}

// Reload is like Client.Reload. As with Create, a source that is a path is read first, and
// this instance is the first to try loading it.
func (c *Catalog) Reload(ctx context.Context, id string, s Source, options ...Option) (etag uint64, err error) {
	if w, err := c.Get(id); err == nil {
		if s.SHA256, err = c.digest(ctx, w.Runtime, s.Text, s.SHA256); err != nil {
			return 0, invalid("reload worker "+id, err)
		}
	}
	etag, err = c.Client.Reload(ctx, id, s, options...)
	if err == nil {
		c.requestLoad(id)
	}
	return etag, err
}

// requestLoad asks the load scheduler, if it is running, to load the worker at once.
func (c *Catalog) requestLoad(id string) {
	select {
	case c.loadRequests <- id:
	default: // the scheduler also finds the worker in the replicated state
	}
}

// Check validates s like Client.Check. It also rejects an unknown runtime, and a Spec that
// this instance's runtime rejects.
func (c *Catalog) Check(s Spec) error {
	if err := c.Client.Check(s); err != nil {
		return err
	}
	return invalid(fmt.Sprintf("create worker %q", s.Name), c.checkRuntime(s))
}

func (c *Catalog) checkRuntime(s Spec) error {
	r, known := c.runtimes[s.Runtime]
	switch {
	case known && c.provides[needs(s.Runtime, s.Source)]:
		return usercode.Call(func() error { return r.Check(s) })
	case known, s.Runtime == RuntimeFunc, s.Runtime == RuntimeExec, s.Runtime == RuntimeWasm:
		return nil // another instance may provide it
	}
	return fmt.Errorf("unknown runtime %q: use %s, %s or %s", s.Runtime, RuntimeFunc, RuntimeExec, RuntimeWasm)
}

// digest returns the digest to record for a source. If none is given and the source is a local
// path, it reads the file now. A missing file is left for the load to report.
func (c *Catalog) digest(ctx context.Context, runtime, source, sha256 string) (string, error) {
	if f, ok := c.cfg.Artifacts.(*ArtifactFetcher); ok && f.Store == c.store() {
		return sha256, nil // the Client stores the file
	}
	if sha256 != "" || c.cfg.Artifacts == nil || !codestore.IsPath(runtime, source) {
		return sha256, nil
	}
	err := usercode.Call(func() error {
		code, err := c.cfg.Artifacts.Fetch(ctx, source, "")
		if err == nil {
			sha256 = code.SHA256()
		}
		return err
	})
	switch {
	case errors.Is(err, ErrSourceNotFound):
		return "", nil
	case errors.Is(err, ErrFetchFailed): // possibly a disk error on this node, so not the caller's fault
		return "", fsm.Errorf(fsm.CodeInternal, "read and store %s on this node: %v", source, err)
	case err != nil:
		return "", fmt.Errorf("read %s on this node: %w", source, err)
	}
	return sha256, nil
}

// needs returns what an instance must provide to run source with runtime.
func needs(runtime, source string) string {
	return (&fsm.Worker{Runtime: runtime}).Needs(&fsm.Source{Text: source})
}

// Status is a snapshot of a Catalog.
type Status struct {
	coord.CoordinatorStatus
	// Loads is the number of loads in progress on this instance.
	Loads int
}

// Status returns a snapshot of the Catalog's activity.
func (c *Catalog) Status() Status {
	return Status{CoordinatorStatus: c.coordinator.Status(), Loads: int(c.loads.Load())}
}
