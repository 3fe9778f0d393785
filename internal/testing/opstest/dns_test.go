package opstest

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/transport"
)

const (
	joinName      = "app"
	cacheTime     = 30 * sec // on Kubernetes
	resolverRetry = 5 * sec
)

// nameServers are two DNS servers, each with its own cache.
type nameServers struct {
	loss   float64 // the share of lookups that need a retry
	down   bool    // the retry fails too
	caches [2]struct {
		at    time.Time
		addrs []string
	}
}

// replicaNetwork resolves the join name to the listed replicas.
type replicaNetwork struct {
	transport.Network
	d *deployment
}

func (n replicaNetwork) Lookup(ctx context.Context, name string) ([]string, error) {
	if host, _, _ := strings.Cut(name, ":"); host != joinName {
		return n.Network.Lookup(ctx, name)
	}
	d := n.d
	var lost, down bool
	d.locked(func() { lost, down = rand.Float64() < d.dns.loss, d.dns.down })
	if lost || down {
		select {
		case <-time.After(resolverRetry):
		case <-ctx.Done():
		}
		if down || ctx.Err() != nil {
			return nil, &net.DNSError{Err: "i/o timeout", Name: name, IsTimeout: true, IsTemporary: true}
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	cache := &d.dns.caches[rand.N(len(d.dns.caches))]
	if d.compose || time.Since(cache.at) >= cacheTime {
		cache.at, cache.addrs = time.Now(), nil
		for i := range d.created {
			if d.replicas[i].listed {
				cache.addrs = append(cache.addrs, d.ip(i)+":7400")
			}
		}
	}
	if len(cache.addrs) == 0 {
		return nil, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	return slices.Clone(cache.addrs), nil
}
