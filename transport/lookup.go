package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// familyDelay is how long a lookup of both address families may take before each is also looked
// up alone. A server that drops the queries for one would otherwise use up the caller's deadline.
const familyDelay = 250 * time.Millisecond

func (n osNetwork) lookup(ctx context.Context, name string) (addrs []string, err error) {
	if srv, ok := strings.CutPrefix(name, "srv:"); ok {
		addrs, err = n.lookupSRV(ctx, srv)
	} else {
		host, port, splitErr := splitHostPort(name, DefaultPort)
		if splitErr != nil {
			return nil, fmt.Errorf("look up %q: %w", name, splitErr)
		}
		addrs, err = n.lookupHost(ctx, host, port)
	}
	switch {
	case err == nil:
		return addrs, nil
	case len(addrs) > 0:
		return addrs, fmt.Errorf("look up %s: the answer is partial: %w", name, err)
	}
	return nil, fmt.Errorf("look up %s: %w", name, err)
}

// resolvers returns a resolver that fails if any query fails temporarily, whether for an address
// family or a search domain, and one that returns what the other queries found.
func (n osNetwork) resolvers() (strict, lenient *net.Resolver) {
	r := cmp.Or(n.resolver, net.DefaultResolver)
	return &net.Resolver{PreferGo: r.PreferGo, Dial: r.Dial, StrictErrors: true}, &net.Resolver{PreferGo: r.PreferGo, Dial: r.Dial}
}

func (n osNetwork) lookupSRV(ctx context.Context, name string) ([]string, error) {
	strict, lenient := n.resolvers()
	_, targets, err := strict.LookupSRV(ctx, "", "", name) // malformed records give targets and an error
	if isTemporary(err) {
		_, targets, _ = lenient.LookupSRV(ctx, "", "", name)
	}
	if len(targets) == 0 {
		return nil, cmp.Or(err, errors.New("it has no targets"))
	}
	found, errs := make([][]string, len(targets)), make([]error, len(targets))
	var wg sync.WaitGroup // concurrently, so that a slow target does not hide the others
	for i, t := range targets {
		host := t.Target // absolute, so that no search domain is involved
		if strings.Count(host, ".") == 1 {
			host = strings.TrimSuffix(host, ".") // the hosts file has single labels without the dot
		}
		wg.Go(func() { found[i], errs[i] = n.lookupHost(ctx, host, strconv.Itoa(int(t.Port))) })
	}
	wg.Wait()
	if errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil }); len(errs) > 0 {
		err = fmt.Errorf("%d of its %d targets failed: %w", len(errs), len(targets), errs[0])
	}
	return slices.Concat(found...), err
}

func (n osNetwork) lookupHost(ctx context.Context, host, port string) (addrs []string, err error) {
	if _, err := netip.ParseAddr(host); err == nil { // the resolver would drop an IPv6 zone
		return []string{net.JoinHostPort(host, port)}, nil
	}
	ips, err := n.lookupIPs(ctx, host)
	for _, ip := range ips {
		addrs = append(addrs, net.JoinHostPort(ip.Unmap().String(), port))
	}
	return addrs, err
}

// lookupIPs asks for both address families at once, and for each alone only if that fails or is
// slow: the lookup of a family that the host lacks goes on through all search domains.
func (n osNetwork) lookupIPs(ctx context.Context, host string) ([]netip.Addr, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type answer struct {
		ips []netip.Addr
		err error
	}
	ask := func(r *net.Resolver, family string) <-chan answer {
		c := make(chan answer, 1)
		go func() {
			ips, err := r.LookupNetIP(ctx, family, host)
			c <- answer{ips, err}
		}()
		return c
	}
	strict, lenient := n.resolvers()
	both, slow := ask(strict, "ip"), time.After(familyDelay)
	var v4, v6, enough <-chan answer
	askEach := sync.OnceFunc(func() {
		v4, v6 = ask(lenient, "ip4"), ask(lenient, "ip6")
		if !n.hasIPv6() { // no IPv6 address can be that of a peer, and some servers fail every query for one
			enough = ask(strict, "ip4")
		}
	})
	var failure error
	for both != nil || enough != nil {
		select {
		case <-slow:
			askEach()
		case a := <-both:
			if !isTemporary(a.err) {
				return a.ips, a.err
			}
			both, failure = nil, a.err
			askEach()
		case a := <-enough:
			if enough = nil; a.err == nil {
				return a.ips, nil
			}
		}
	}
	return slices.Concat((<-v4).ips, (<-v6).ips), failure
}

func isTemporary(err error) bool {
	e, ok := errors.AsType[*net.DNSError](err)
	return ok && e.Temporary()
}

// hasIPv6 reports whether the machine may have an IPv6 address that other machines can reach.
func (n osNetwork) hasIPv6() bool {
	addrs, err := cmp.Or[localAddresser](n.local, n).LocalAddrs()
	return err != nil || slices.ContainsFunc(addrs, netip.Addr.Is6)
}
