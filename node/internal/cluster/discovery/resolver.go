package discovery

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/transport"
)

// Answer is what the join names resolve to.
type Answer struct {
	Addrs   []string   // sorted, without duplicates; may include the node's own
	byName  [][]string // the addresses of each name
	Widest  int        // the largest number of IPv4 or IPv6 addresses that one name has
	Err     error      // of a lookup that failed, wholly or in part
	partial error      // of a lookup that may hide running replicas
}

// Lists reports whether the answer includes any of addrs.
func (a Answer) Lists(addrs ...string) bool {
	return slices.ContainsFunc(addrs, func(addr string) bool { return slices.Contains(a.Addrs, addr) })
}

// ErrNotListed means that an Answer lacks the address of this node.
var ErrNotListed = errors.New("the join addresses do not include this node")

// slowLookupTimeout replaces Timeout for a new node whose lookups have timed out.
const slowLookupTimeout = 20 * time.Second

// Resolver resolves the join names. It is safe for concurrent use.
type Resolver struct {
	Network transport.Network
	Names   []string

	slow atomic.Bool // a lookup has timed out
	last atomic.Pointer[Answer]
}

// Last returns the latest answer that was not empty.
func (r *Resolver) Last() Answer { return *cmp.Or(r.last.Load(), &Answer{}) }

// Resolve resolves the join names, and remembers the answer unless it is empty. If patient is
// set, it allows more time once a lookup has timed out.
func (r *Resolver) Resolve(ctx context.Context, patient bool) (answer Answer) {
	timeout, began := Timeout, time.Now()
	if r.slow.Load() && patient {
		timeout = slowLookupTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var outage error // a failure other than that the name does not exist
	for _, one := range syncutil.Each(r.Names, func(name string) Answer {
		found, err := r.Network.Lookup(ctx, name)
		return Answer{Addrs: found, Err: err}
	}) {
		answer.byName = append(answer.byName, one.Addrs)
		ipv4 := slices.DeleteFunc(slices.Clone(one.Addrs), func(a string) bool { return strings.HasPrefix(a, "[") })
		answer.Widest = max(answer.Widest, len(ipv4), len(one.Addrs)-len(ipv4))
		answer.Addrs, answer.Err = append(answer.Addrs, one.Addrs...), cmp.Or(answer.Err, one.Err)
		if len(one.Addrs) > 0 {
			answer.partial = cmp.Or(answer.partial, one.Err)
		} else if e, ok := errors.AsType[*net.DNSError](one.Err); !ok || !e.IsNotFound {
			outage = cmp.Or(outage, one.Err)
		}
	}
	if outage != nil && time.Since(began) >= Timeout {
		r.slow.Store(true)
	}
	slices.Sort(answer.Addrs)
	if answer.Addrs = slices.Compact(answer.Addrs); len(answer.Addrs) > 0 {
		r.last.Store(&answer)
	} else { // some resolvers fail for a single host that is down, but this looks like more
		answer.partial = outage
	}
	return answer
}
