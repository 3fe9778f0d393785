package transport

import (
	"cmp"
	"context"
	"errors"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	// nameserverDelay is how long a lookup may take before each nameserver is also asked alone.
	// The resolver waits 5 s for one before it asks the next, which is longer than callers wait. A
	// much shorter delay would let a second nameserver override a first one that is only slow.
	nameserverDelay = time.Second
	// maxNameservers is the number of nameservers that a resolver reads from resolv.conf.
	maxNameservers = 3
)

// Lookup returns the resolver's answer, or an earlier complete one from a single nameserver.
// Only the resolver decides that a name does not exist, because a second nameserver is often a
// public one that knows no internal names.
func (n osNetwork) Lookup(ctx context.Context, name string) ([]string, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type answer struct {
		addrs []string
		err   error
	}
	ask := func(r *net.Resolver, to chan<- answer) {
		addrs, err := osNetwork{resolver: r, local: n.local}.lookup(ctx, name)
		to <- answer{addrs, err}
	}
	ordinary, single := make(chan answer, 1), make(chan answer, maxNameservers)
	go ask(n.resolver, ordinary)
	var partial answer
	delay := nameserverDelay
	if deadline, ok := ctx.Deadline(); ok {
		delay = min(delay, time.Until(deadline)/2)
	}
	for slow := time.After(delay); ; {
		select {
		case <-slow:
			for _, r := range perNameserver(cmp.Or(n.resolver, net.DefaultResolver)) {
				go ask(r, single)
			}
		case a := <-single:
			if a.err == nil {
				return a.addrs, nil
			} else if len(a.addrs) > len(partial.addrs) {
				partial = a
			}
		case a := <-ordinary:
			if isTemporary(a.err) && len(partial.addrs) > len(a.addrs) {
				a = partial
			}
			return a.addrs, a.err
		}
	}
}

// perNameserver returns resolvers that each use a different nameserver of r. Package net does
// not list the nameservers, but tries the next one at once if a dial fails.
func perNameserver(r *net.Resolver) (resolvers []*net.Resolver) {
	if !r.PreferGo && runtime.GOOS != "linux" {
		return nil // a system service chooses the nameserver
	}
	dial := r.Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	var mu sync.Mutex
	var servers []string
	indexOf := func(server string) int {
		mu.Lock()
		defer mu.Unlock()
		if !slices.Contains(servers, server) {
			servers = append(servers, server)
		}
		return slices.Index(servers, server)
	}
	for i := range maxNameservers {
		resolvers = append(resolvers, &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, server string) (net.Conn, error) {
			if indexOf(server) != i {
				// A strict resolver reports a *net.OpError, but ignores other errors if it has any address.
				return nil, &net.OpError{Op: "dial", Net: network, Err: errors.New("no nameserver has answered")}
			}
			return dial(ctx, network, server)
		}})
	}
	return resolvers
}
