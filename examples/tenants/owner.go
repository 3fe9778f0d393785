package main

import (
	"context"
	"encoding/json/v2"
	"io"
	"net/http"
	"time"

	"google.golang.org/grpc"

	"github.com/miwnode/miwnode/examples/tenants/eventspb"
)

// owner is one run for a tenant.
type owner struct {
	eventspb.UnimplementedEventsServer
	tenant Tenant
	store  *store
	node   string
}

// relay delivers the tenant's events until the run is asked to finish.
func (o *owner) relay(ctx context.Context) error {
	interval, l := 5*time.Second, o.store.lease
	if o.tenant.Plan == "pro" {
		interval = time.Second
	}
	for wait := time.Duration(0); l.Sleep(ctx, wait); wait = interval {
		events, err := o.store.deliver(ctx)
		if stopping := l.UntilDrain(ctx).Err() != nil; err != nil && !stopping {
			return err
		}
		l.AddLoad(float64(events))
	}
	return nil
}

// handler returns the tenant's HTTP and gRPC API. stop waits for the gRPC methods.
func (o *owner) handler() (_ http.Handler, stop func()) {
	rpcs := grpc.NewServer(grpc.WaitForHandlers(true))
	eventspb.RegisterEventsServer(rpcs, o)
	mux := http.NewServeMux()
	mux.Handle("/tenants.Events/", rpcs)
	mux.HandleFunc("POST /tenants/{id}/events", o.postEvent)
	return mux, rpcs.Stop
}

// Publish implements eventspb.EventsServer.
func (o *owner) Publish(ctx context.Context, e *eventspb.Event) (*eventspb.Receipt, error) {
	if err := o.store.enqueue(ctx, e.GetPayload()); err != nil {
		return nil, err
	}
	return &eventspb.Receipt{Tenant: o.tenant.ID, Plan: o.tenant.Plan, Node: o.node}, nil
}

func (o *owner) postEvent(w http.ResponseWriter, r *http.Request) {
	payload, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<20))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	receipt, err := o.Publish(r.Context(), &eventspb.Event{Payload: string(payload)})
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.MarshalWrite(w, receipt) // it fails only if the client has left
}
