package node

import (
	"cmp"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/internal/sockowner"
	"github.com/miwnode/miwnode/transport"
)

// whyAnyUser says why peers are not restricted to the node's user and what to do
// about it, or returns "" if they are.
func (c Config) whyAnyUser() string {
	const useKeys = "use a secret (--secret-file)"
	host, _ := splitAddr(cmp.Or(c.Advertise, c.Bind))
	switch {
	case c.Insecure:
		return "remove --insecure, or " + useKeys
	case !isLoopback(host):
		return "the advertised address is not loopback, so " + useKeys
	case !sockowner.Supported || c.Network != transport.OS():
		return "the user of a peer can be checked on Linux sockets only, so " + useKeys
	case !c.SameUser:
		return "set --api off or --api-token-file (in Go, node.Config.SameUser), or " + useKeys
	}
	return ""
}

// sameUserOnly reports whether SameUser is in effect.
func (c Config) sameUserOnly() bool { return c.whyAnyUser() == "" }

// accessWarnings reports problems with who can join the cluster.
func (n *Node) accessWarnings() []string {
	return append(n.openPortWarnings(), n.credentialWarnings()...)
}

// openPortWarnings says how somebody without credentials can join the cluster.
func (n *Node) openPortWarnings() []string {
	// Who can reach a custom network is up to the program that provides it.
	if n.cfg.TLS != nil || n.cfg.Secret != nil || n.cfg.Network != transport.OS() && !n.cfg.SameUser {
		return nil
	}
	if why := n.cfg.whyAnyUser(); why != "" {
		return []string{"the cluster port is unauthenticated: anyone who can reach it, other local users included, can join and run workers; " + why}
	}
	var open []string
	for id, m := range n.members.gossiped() {
		if m.State == "alive" && !m.Meta.SameUser {
			open = append(open, id)
		}
	}
	if len(open) == 0 {
		return nil
	}
	slices.Sort(open)
	return []string{"other local users can reach the cluster through " + strings.Join(open, ", ") +
		": run every node on this version with --api off or --api-token-file (in Go, node.Config.SameUser)"}
}

func (n *Node) logAccessWarnings() {
	for _, w := range n.accessWarnings() {
		n.log.Warn(w)
	}
}
