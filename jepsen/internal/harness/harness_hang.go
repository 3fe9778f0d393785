package harness

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/wire"
)

// tortureStallTimeout is the stall timeout of the singletons and workloads.
const tortureStallTimeout = 2 * time.Second

// Hang implements hanger.
func (h *harness) Hang(key string, ignoresStop bool) {
	o := h.obs
	o.mu.Lock()
	defer o.mu.Unlock()
	for c, runs := range o.conns {
		if runs != key {
			continue
		}
		since, over := h.r.Now(), h.r.Kept(faultHang, key, key+" hangs on "+o.last[key].Node)
		fmt.Fprintln(c, ignoresStop)
		h.watchers.Go(func() {
			defer over()
			_, _ = o.Started(h.watch, key, since)
		})
	}
}

// hanging reports whether a key that was hung has not run again yet.
func (h *harness) hanging() bool {
	h.r.mu.Lock()
	defer h.r.mu.Unlock()
	return slices.ContainsFunc(h.r.h.Windows, func(w Window) bool { return w.Fault == faultHang && w.To == Never })
}

// recordListings records every second what a node lists as needing attention.
func (h *harness) recordListings(node string) {
	for sleep(h.watch, time.Second) {
		var list wire.Attention
		ctx, cancel := context.WithTimeout(h.watch, time.Second)
		_ = h.API(node).do(ctx, http.MethodGet, "/v1/status", nil, nil, &list) // a node that is down lists nothing
		cancel()
		var keys []string
		for _, item := range list.Items {
			keys = append(keys, item.Key)
		}
		h.r.Listed(node, keys)
	}
}
