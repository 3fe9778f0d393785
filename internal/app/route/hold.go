package route

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// This file limits the lifetime of an envelope and its size in a header. The sender of a slow or large
// request asks the receiver to hold the envelope for as long as the request is in flight.

const (
	// envelopeLifetime is how long an envelope is valid after it was made, or last sent to be held.
	envelopeLifetime = 30 * time.Second
	// headerBudget is the size of a header that every server and proxy is expected to accept.
	headerBudget = 4 << 10
)

// envelopeID returns the beginning of a sealed envelope, which is random.
func envelopeID(sealed string) string { return sealed[:min(len(sealed), 32)] }

// sendEnvelope adds e to h, and keeps it valid until release is called or the exchange ends.
func (x *exchange) sendEnvelope(e *envelope, h http.Header) (release func(), err error) {
	sealed := e.seal(x.status.Key, h.Get(hopHeader))
	h.Set(envelopeHeader, sealed)
	size := len(x.req.RequestURI)
	for name, values := range h {
		for _, value := range values {
			size += len(name) + len(value) + len(": \r\n")
		}
	}
	held := size > headerBudget
	if held {
		if _, err := x.r.ask(x.ctx, x.to.session, query{Hold: sealed}); err != nil {
			return nil, err
		}
		h.Set(envelopeHeader, envelopeID(sealed))
	}
	ctx, release := context.WithCancel(x.ctx)
	go func() {
		for ; syncutil.Sleep(ctx, envelopeLifetime/3) == nil; held = true {
			_, _ = x.r.ask(ctx, x.to.session, query{Hold: sealed}) // the next attempt is still in time
		}
		if held {
			_, _ = x.r.ask(x.r.stopped, x.to.session, query{Release: envelopeID(sealed)}) // or else it expires
		}
	}()
	return release, nil
}

// envelopeOf returns the envelope of a request, or nil if it is not for this replica or has expired.
func (r *Router) envelopeOf(h http.Header) *envelope {
	sealed, hop := h.Get(envelopeHeader), h.Get(hopHeader)
	if held, ok := r.held.byID.Load(envelopeID(sealed)); ok {
		return unseal(held.(*heldEnvelope).sealed, r.key, hop)
	}
	if e := unseal(sealed, r.key, hop); e != nil && time.Since(r.began)-e.Uptime < envelopeLifetime {
		return e
	}
	return nil
}

type heldEnvelopes struct{ byID sync.Map }

type heldEnvelope struct {
	sealed string
	expiry *time.Timer
}

func (h *heldEnvelopes) add(sealed string) {
	id, e := envelopeID(sealed), &heldEnvelope{sealed: sealed}
	e.expiry = time.AfterFunc(envelopeLifetime, func() { h.byID.CompareAndDelete(id, e) })
	h.byID.Store(id, e)
}

func (h *heldEnvelopes) remove(id string) {
	if e, ok := h.byID.LoadAndDelete(id); ok {
		e.(*heldEnvelope).expiry.Stop()
	}
}
