package harness

import (
	"context"
	"net/http"
	"net/url"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

// HTTPCatalog implements CatalogEndpoint over one node's HTTP API.
type HTTPCatalog struct {
	*HTTPEndpoint
	Runtime string
	Digests map[string]string // hex SHA-256 of the sources that require one
}

var _ CatalogEndpoint = (*HTTPCatalog)(nil)

// Create implements CatalogEndpoint.
func (e *HTTPCatalog) Create(ctx context.Context, key, by string, w NewWorker) (id string, etag uint64, err error) {
	var made wire.WorkerChanged
	err = e.send(ctx, admin.Request{Method: http.MethodPost, Path: "/v1/workers", IdempotencyKey: key, Body: wire.CreateWorkerRequest{
		Name: w.Name, Runtime: e.Runtime, Source: w.Source, SHA256: e.Digests[w.Source], Tags: w.Tags, Start: w.Start, By: by,
	}}, &made)
	return made.WorkerID, made.Etag, err
}

// Change implements CatalogEndpoint.
func (e *HTTPCatalog) Change(ctx context.Context, key, by string, c WorkerChange) (etag uint64, err error) {
	req := admin.Request{Method: http.MethodPost, Path: "/v1/workers/" + c.ID, IfMatch: c.Etag, IdempotencyKey: key}
	switch c.Kind {
	case KindReload:
		req.Path += "/reload"
		req.Body = wire.ReloadWorkerRequest{Source: c.Source, SHA256: e.Digests[c.Source], By: by}
	case KindTag:
		req.Method, req.Path = http.MethodPut, req.Path+"/tags"
		req.Body = wire.WorkerTagsRequest{Tags: c.Tags, By: by}
	case KindDelete:
		req.Method, req.Body = http.MethodDelete, wire.WorkerRequest{By: by}
	default:
		req.Path += "/" + string(c.Kind)
		req.Body = wire.WorkerRequest{By: by}
	}
	var changed wire.WorkerChanged
	err = e.send(ctx, req, &changed)
	return changed.Etag, err
}

// Show implements CatalogEndpoint.
func (e *HTTPCatalog) Show(ctx context.Context, id string) (w WorkerSeen, etag uint64, err error) {
	var got wire.Worker
	if err := e.do(ctx, http.MethodGet, "/v1/workers/"+id, url.Values{"consistency": {"linearizable"}}, nil, &got); err != nil {
		return w, 0, err
	}
	w = WorkerSeen{Name: got.Name, State: got.State, StartRequested: got.StartRequested, KeepsRunning: got.KeepsRunning, Tags: TagText(got.Tags)}
	if n := len(got.History); n > 0 {
		w.Source = got.History[n-1].Source
	}
	if got.Error != nil {
		w.Error = got.Error.Type
	}
	return w, got.Etag, nil
}

// Workers lists the workers in this node's replica.
func (e *HTTPEndpoint) Workers(ctx context.Context) (all []wire.Worker, err error) {
	var page wire.Workers
	err = e.do(ctx, http.MethodGet, "/v1/workers", url.Values{"limit": {"1000"}}, nil, &page)
	return page.Workers, err
}

// Driver returns the node that is loading the worker, or any worker if id is empty. It returns
// "" if this node's replica shows none.
func (e *HTTPEndpoint) Driver(ctx context.Context, id string) string {
	var all wire.Leases
	if e.do(ctx, http.MethodGet, "/v1/leases", url.Values{"prefix": {"miw/worker/"}}, nil, &all) != nil {
		return ""
	}
	for _, l := range all.Leases {
		if l.Holder != nil && (id == "" && strings.HasSuffix(l.Key, "/load") || l.Key == fsm.LoadKey(id)) {
			return l.Holder.NodeID
		}
	}
	return ""
}
