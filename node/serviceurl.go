package node

import (
	"context"
	"net"
	"net/url"
	"strconv"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/transport"
)

// serviceURLLabel is the label of a node's session that holds Config.ServiceURL. As a label, the
// URL is replicated together with the session's leases at every state version.
const serviceURLLabel = "miw/service_url"

// Dial connects to host:port on the node's network.
func (n *Node) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if n.core.Cfg.Network == transport.OS() { // its TCP user timeout would end a stream to a slow reader
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	return n.core.Cfg.Network.DialContext(ctx, addr)
}

// ServiceURL returns the URL that a session announces. It is "" if there is none, and for the
// session of a client.
func (n *Node) ServiceURL(s *fsm.Session) string {
	for _, l := range s.Labels {
		if l.Key != serviceURLLabel || s.Client {
			continue
		}
		u, ok := parseServiceURL(l.Value)
		if !ok {
			return ""
		}
		if u.Hostname() == "" {
			addr, _ := n.core.Book.Resolve(s.NodeID)
			if s.NodeID == n.core.Ident.ID {
				addr = n.core.Advertised()
			}
			host, _, err := net.SplitHostPort(addr)
			if err != nil {
				return ""
			}
			u.Host = net.JoinHostPort(host, u.Port())
		}
		return u.String()
	}
	return ""
}

// parseServiceURL returns the scheme and the host of a valid Config.ServiceURL.
func parseServiceURL(s string) (_ *url.URL, ok bool) {
	u, err := url.Parse(s)
	if err != nil || len(s) > fsm.MaxLabelValueBytes || u.Scheme != "http" && u.Scheme != "https" {
		return nil, false
	}
	if ip := net.ParseIP(u.Hostname()); ip.IsUnspecified() {
		u.Host = ":" + u.Port() // as in a listen address
	}
	ok = u.User == nil && (u.Path == "" || u.Path == "/") && u.RawQuery == "" && u.Fragment == "" && u.Hostname()+u.Port() != ""
	if u.Port() != "" {
		port, err := strconv.ParseUint(u.Port(), 10, 16)
		ok = ok && err == nil && port != 0
	}
	return &url.URL{Scheme: u.Scheme, Host: u.Host}, ok
}
