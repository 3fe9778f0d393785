package api

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/platform/loopback"
	"github.com/miwnode/miwnode/internal/platform/sockowner"
)

// userCheck returns nil if the peer of a TCP connection may use the API without a token, and
// errors.ErrUnsupported on a system that cannot tell.
type userCheck func(local, remote net.Addr) error

// checkOwner is the userCheck that admits the node's own user and root.
func checkOwner(local, remote net.Addr) error {
	uid, err := sockowner.Peer(local, remote)
	switch {
	case err != nil:
		return fmt.Errorf("the user of this connection is unknown: %w", err)
	case !slices.Contains(sockowner.TrustedUsers(), uid):
		return fmt.Errorf("this connection is from uid %d", uid)
	}
	return nil
}

// checkLocalUser refuses a request that needs a token because of who has sent it.
func (h *handler) checkLocalUser(rt route, r *http.Request) error {
	addr := r.Context().Value(http.LocalAddrContextKey)
	if _, overSocket := addr.(*net.UnixAddr); h.tokens != nil || h.insecure || overSocket {
		return nil
	}
	local, overTCP := addr.(*net.TCPAddr)
	if !overTCP {
		return fsm.Errorf(fsm.CodePermissionDenied, "without a token, the API serves only Unix sockets and loopback TCP connections, and this request came through neither: "+
			"give the handler api.WithToken, or api.WithInsecure behind your own authentication")
	}
	check := func() error {
		remote, _ := netip.ParseAddrPort(r.RemoteAddr) // the zero value is refused
		return h.checkUser(local, net.TCPAddrFromAddrPort(remote))
	}
	var err error
	if conn, ok := r.Context().Value(connKey{}).(*meteredConn); ok {
		conn.checkUser.Do(func() { conn.userErr = check() })
		err = conn.userErr
	} else {
		err = check()
	}

	const advice = "start the node with --api-token-file (in Go, api.WithToken), and send that token"
	unsupported := errors.Is(err, errors.ErrUnsupported)
	switch {
	case err != nil && !unsupported:
		return fsm.Errorf(fsm.CodePermissionDenied, "without a token, the API serves only the node's own user and root, but %v: for a sidecar or proxy of another user, %s", err, advice)
	case unsupported && rt.code:
		return fsm.Errorf(fsm.CodePermissionDenied, "this system cannot tell the user of a TCP connection, so worker code and backups need a token: use the socket in the data directory, or %s", advice)
	}
	return checkHost(r)
}

// checkHost refuses a request whose Host header is not a loopback name. This prevents DNS rebinding, in
// which an attacker points a name at this address to reach it through a browser.
func checkHost(r *http.Request) error {
	if !loopback.IsHostHeader(r.Host) {
		return fsm.Errorf(fsm.CodePermissionDenied, "host %q is not allowed: without a token, only loopback names are accepted", r.Host)
	}
	return nil
}
