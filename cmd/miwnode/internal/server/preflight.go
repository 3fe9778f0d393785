package server

import (
	"cmp"
	"errors"
	"net"
	"strconv"
	"syscall"

	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/config/credential"
	"github.com/miwnode/miwnode/internal/platform/sockerr"
)

// preflight reports what start would reject on this host although the settings are valid.
// It writes nothing, and works while the node is running.
func (c startConfig) preflight() []error {
	b := settings.NewBuilder(c.settings)
	anywhere := c.Node
	anywhere.AllowOverlay = true // see containerNotes
	b.AddFieldErrors(anywhere.Check())
	if err := c.checkGuard(); err != nil {
		b.Errs.Add(err)
	}
	// A --bind address that does not exist yet is no error, because start waits for it.
	if err := tryListen(c.Node.Bind); errors.Is(err, syscall.EACCES) {
		b.Errorf("bind", "is %s: %w", c.Node.Bind, err)
	}
	if c.HealthAddr != "" {
		if err := tryListen(c.HealthAddr); err != nil {
			b.Errorf("health-addr", "is %s: %w", c.HealthAddr, err)
		}
	}
	if cmp.Or(c.API.Listen, "off") == "off" {
		return b.Errs.List
	}
	if err := tryListen(c.API.Listen); err != nil {
		b.Errorf("api", "is %s: %w", c.API.Listen, err)
	}
	if c.API.TLSCert != "" {
		if _, err := credential.LoadKeyPair(c.API.TLSCert, c.API.TLSKey); err != nil {
			b.Errorf("tls-cert", "cannot serve the API: %w", err)
		}
	}
	return b.Errs.List
}

// containerNotes describes why a node would not start in the container of this process. Those are not
// errors of the configuration, which a CI job may check in any container. preflight must have passed.
func (c startConfig) containerNotes(environ []string) (notes []string) {
	for _, err := range []error{settings.CheckPod(environ, c.Node), c.Node.Check()} {
		if err != nil {
			notes = append(notes, "a node would not start here: "+err.Error())
		}
	}
	return notes
}

// tryListen reports why this process could not listen on addr if its port were free.
func tryListen(addr string) error {
	host, port, _ := net.SplitHostPort(addr)
	if n, _ := strconv.Atoi(port); n >= 1024 {
		port = "0" // needs no privilege; leave the port free for a node that may be starting
	}
	l, err := net.Listen("tcp", net.JoinHostPort(host, port))
	if sockerr.Is(err, syscall.EADDRINUSE) {
		return nil
	} else if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Err
	}
	return l.Close()
}
