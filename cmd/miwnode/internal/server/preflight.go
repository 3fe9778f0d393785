package server

import (
	"cmp"
	"errors"
	"net"
	"strconv"
	"syscall"

	"github.com/miwnode/miwnode/internal/credential"
)

// preflight reports what start would reject on this host although the settings are valid.
// It writes nothing, and works while the node is running.
func (c startConfig) preflight() []error {
	b := newBuilder(c.settings)
	b.addFieldErrors(c.node.Check())
	if err := c.checkGuard(); err != nil {
		b.errs.add(err)
	}
	// A --bind address that does not exist yet is no error, because start waits for it.
	if err := tryListen(c.node.Bind); errors.Is(err, syscall.EACCES) {
		b.errorf("bind", "is %s: %w", c.node.Bind, err)
	}
	if c.healthAddr != "" {
		if err := tryListen(c.healthAddr); err != nil {
			b.errorf("health-addr", "is %s: %w", c.healthAddr, err)
		}
	}
	if cmp.Or(c.server.Listen, "off") == "off" {
		return b.errs.list
	}
	if err := tryListen(c.server.Listen); err != nil {
		b.errorf("api", "is %s: %w", c.server.Listen, err)
	}
	if c.server.TLSCert != "" {
		if _, err := credential.LoadKeyPair(c.server.TLSCert, c.server.TLSKey); err != nil {
			b.errorf("tls-cert", "cannot serve the API: %w", err)
		}
	}
	return b.errs.list
}

// tryListen reports why this process could not listen on addr if its port were free.
func tryListen(addr string) error {
	host, port, _ := net.SplitHostPort(addr)
	if n, _ := strconv.Atoi(port); n >= 1024 {
		port = "0" // needs no privilege; leave the port free for a node that may be starting
	}
	l, err := net.Listen("tcp", net.JoinHostPort(host, port))
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil
	} else if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Err
	}
	return l.Close()
}
