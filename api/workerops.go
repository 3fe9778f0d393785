package api

import (
	"context"
	"net/http"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

// Catalog creates and changes workers. *worker.Catalog and *worker.Client implement it.
type Catalog interface {
	Check(s worker.Spec) error
	Create(ctx context.Context, s worker.Spec, options ...worker.Option) (worker.Worker, error)
	Start(ctx context.Context, id string, options ...worker.Option) (etag uint64, err error)
	Stop(ctx context.Context, id string, options ...worker.Option) (etag uint64, err error)
	Reload(ctx context.Context, id string, s worker.Source, options ...worker.Option) (etag uint64, err error)
	SetTags(ctx context.Context, id string, tags map[string]string, options ...worker.Option) (etag uint64, err error)
	Delete(ctx context.Context, id string, options ...worker.Option) error
}

var (
	_ Catalog = (*worker.Catalog)(nil)
	_ Catalog = (*worker.Client)(nil)
)

// WithCatalog sets the catalog through which workers are created and changed. Pass the node's
// own catalog if it runs workers, so that the node that receives a request is the first to
// load the worker. Without this option, other nodes load it.
func WithCatalog(cat Catalog) Option {
	return func(h *handler) { h.catalog = cat }
}

// callSubmitter proposes worker commands with the request's Idempotency-Key and records their
// revision.
type callSubmitter struct{ c *call }

func (p callSubmitter) View() *fsm.View { return p.c.node.View() }

func (p callSubmitter) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	opts, err := p.c.idempotency()
	if err != nil {
		return nil, err
	}
	res, err := p.c.node.Propose(ctx, op, p.c.withRole(opts)...)
	p.c.changeRevision = res.GetRevision()
	return res, err
}

// catalog returns the Catalog for the request's worker changes.
func (c *call) catalog() Catalog {
	if c.h.catalog != nil {
		return c.h.catalog
	}
	return c.recordOnlyCatalog()
}

// recordOnlyCatalog returns a Catalog that records changes without loading workers on this
// node.
func (c *call) recordOnlyCatalog() Catalog { return worker.NewRecordClient(callSubmitter{c}) }

// createWorker records a worker. The source is checked when it is loaded. A file on this node
// is imported first, so that other nodes can fetch it with its current contents.
func (c *call) createWorker(req wire.CreateWorkerRequest) (any, int, error) {
	if err := c.knownRuntime(req.Runtime); err != nil {
		return nil, 0, err
	}
	spec := worker.Spec{
		Name: req.Name, Runtime: req.Runtime, Source: req.Source, SHA256: req.SHA256, Args: req.Args, Env: req.Env,
		Config: req.Config, Tags: req.Tags, Restart: req.Restart, Start: req.Start, StallTimeout: time.Duration(req.StallTimeout),
	}
	cat := c.catalog()
	if err := cat.Check(spec); err != nil {
		return nil, 0, err
	}
	source, missing, err := c.importSource(req.Runtime, worker.Source{Text: req.Source, SHA256: req.SHA256})
	if err != nil {
		return nil, 0, err
	}
	if missing {
		cat = c.recordOnlyCatalog()
	}
	spec.Source, spec.SHA256 = source.Text, source.SHA256
	ctx, cancel := c.detachedContext()
	defer cancel()
	w, err := cat.Create(ctx, spec, worker.By(req.By), worker.Via(callSubmitter{c}))
	if err != nil {
		return nil, 0, err
	}
	c.setEtag(w.Etag)
	return wire.WorkerChanged{
		Revision: w.Revision, WorkerID: w.ID, State: w.State.String(), StartRequested: w.StartRequested, Etag: w.Etag, Lacks: c.unloadableReason(ctx, w.ID),
	}, http.StatusCreated, nil
}

// workerJoinGrace is how long nodes have to join the workers group after the first worker is
// created, before the response reports that no node can load it.
const workerJoinGrace = 500 * time.Millisecond

// unloadableReason returns why no node can load a newly created worker, or "".
func (c *call) unloadableReason(ctx context.Context, id string) string {
	ctx, cancel := context.WithTimeout(ctx, workerJoinGrace)
	defer cancel()
	wake, stop := c.node.Watch(fsm.GroupTopic(fsm.WorkersGroup), fsm.WorkerTopic(id))
	defer stop()
	for {
		w, err := worker.NewRecordClient(readOnlyView{c.node.View()}).Get(id)
		if err != nil || w.Lacks == "" {
			return ""
		}
		select {
		case <-wake:
		case <-ctx.Done():
			return w.Lacks
		}
	}
}

// knownRuntime refuses a runtime that is not built in, unless the handler has a Catalog. A
// program with its own runtimes has one, and the Catalog checks the name.
func (c *call) knownRuntime(name string) error {
	switch name {
	case worker.RuntimeFunc, worker.RuntimeExec, worker.RuntimeWasm:
		return nil
	case "":
		return invalid("runtime is missing: it must be %s, %s or %s", worker.RuntimeExec, worker.RuntimeWasm, worker.RuntimeFunc)
	}
	if c.h.catalog != nil {
		return nil
	}
	return invalid("runtime is %q: it must be %s, %s or %s", name, worker.RuntimeExec, worker.RuntimeWasm, worker.RuntimeFunc)
}

// workerAction returns the handler for a change without parameters: start or stop.
func workerAction(change func(cat Catalog, ctx context.Context, id string, options ...worker.Option) (uint64, error)) func(*call) (any, int, error) {
	return withBody(func(c *call, req wire.WorkerRequest) (any, int, error) {
		return c.changeWorker(req.By, func(ctx context.Context, cat Catalog, id string, options []worker.Option) (uint64, error) {
			return change(cat, ctx, id, options...)
		})
	})
}

// changeWorker makes a change with the request's If-Match and Idempotency-Key. The status is
// 202 while the worker is loading and 200 otherwise.
func (c *call) changeWorker(by string, change func(ctx context.Context, cat Catalog, id string, options []worker.Option) (uint64, error)) (any, int, error) {
	etag, err := c.ifMatch()
	if err != nil {
		return nil, 0, err
	}
	ctx, cancel := c.detachedContext()
	defer cancel()
	id := c.r.PathValue("id")
	if etag, err = change(ctx, c.catalog(), id, []worker.Option{worker.IfEtag(etag), worker.By(by), worker.Via(callSubmitter{c})}); err != nil {
		return nil, 0, err
	}
	view := c.node.View()
	resp := wire.WorkerChanged{Revision: c.changeRevision, WorkerID: id, Etag: etag, State: "deleted"} // unless the worker still exists
	if w, exists := view.Worker(id); exists {
		resp.State, resp.StartRequested = w.State.String(), w.StartRequested
	}
	c.setEtag(etag)
	if resp.State == fsm.WorkerLoading.String() {
		return resp, http.StatusAccepted, nil
	}
	return resp, http.StatusOK, nil
}

func (c *call) reloadWorker(req wire.ChangeWorkerRequest) (any, int, error) {
	if req.Source == "" && req.SHA256 != "" {
		return nil, 0, invalid("sha256 needs a source: give both, or neither to reload the current source")
	}
	settings := worker.Settings{Args: req.Args, Env: req.Env, UnsetEnv: req.UnsetEnv, Config: req.Config, Restart: req.Restart}
	if req.UnsetConfig {
		if req.Config != nil {
			return nil, 0, invalid("config and unset_config cannot be used together")
		}
		settings.Config = []byte("null")
	}
	source, missing := worker.Source{Text: req.Source, SHA256: req.SHA256}, false
	view, _, err := c.node.Read(c.context(), node.Linearizable) // the catalog must see whether the worker has failed
	if err != nil {
		return nil, 0, err
	}
	if w, exists := view.Worker(c.r.PathValue("id")); !exists {
		settings = worker.Settings{} // a mistyped ID must not raise the state version
	} else if source.Text != "" {
		if source, missing, err = c.importSource(w.Runtime, source); err != nil {
			return nil, 0, err
		}
	}
	return c.changeWorker(req.By, func(ctx context.Context, cat Catalog, id string, options []worker.Option) (uint64, error) {
		if missing {
			cat = c.recordOnlyCatalog()
		}
		return cat.Reload(ctx, id, source, append(options, worker.With(settings))...)
	})
}

func (c *call) rollBackWorker(req wire.WorkerRequest) (any, int, error) {
	if _, _, err := c.node.Read(c.context(), node.Linearizable); err != nil {
		return nil, 0, err
	}
	return c.changeWorker(req.By, func(ctx context.Context, _ Catalog, id string, options []worker.Option) (uint64, error) {
		return worker.NewRecordClient(callSubmitter{c}).Rollback(ctx, id, options...)
	})
}

func (c *call) tagWorker(req wire.WorkerTagsRequest) (any, int, error) {
	if req.Tags == nil {
		return nil, 0, invalid("tags is missing: it replaces all tags; use {} to remove them")
	}
	return c.changeWorker(req.By, func(ctx context.Context, cat Catalog, id string, options []worker.Option) (uint64, error) {
		return cat.SetTags(ctx, id, req.Tags, options...)
	})
}

// deleteWorker deletes a worker in any state. A running worker is stopped.
func (c *call) deleteWorker(req wire.WorkerRequest) (any, int, error) {
	etag, err := c.ifMatch()
	if err != nil {
		return nil, 0, err
	}
	ctx, cancel := c.detachedContext()
	defer cancel()
	if err := c.catalog().Delete(ctx, c.r.PathValue("id"), worker.IfEtag(etag), worker.By(req.By), worker.Via(callSubmitter{c})); err != nil {
		return nil, 0, err
	}
	return wire.Accepted{Revision: c.changeRevision}, http.StatusOK, nil
}
