package api

import (
	"net/http"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/internal/wire"
)

// healthz returns 200 while the process is serving.
func (c *call) healthz() (any, int, error) { return c.probe(c.node.Healthy()) }

// readyz returns 200 when the node knows a leader and its replica is caught up.
func (c *call) readyz() (any, int, error) { return c.probe(c.node.ReadyErr()) }

// servingz returns 200 when the replica may take traffic that needs no lease.
func (c *call) servingz() (any, int, error) { return c.probe(c.node.ServingErr()) }

// probe returns the response to a probe whose check has returned err.
func (c *call) probe(err error) (any, int, error) {
	if err != nil {
		return nil, 0, c.notReady(err)
	}
	return wire.Health{Revision: c.node.View().Revision(), OK: true}, http.StatusOK, nil
}

var uuidPattern = lazyregexp.New(`([0-9a-f]{8})(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// notReady returns the error of a failed probe. It abbreviates IDs for clients without a
// token, because gossip without a key relies on outsiders not knowing the cluster ID.
func (c *call) notReady(cause error) error {
	message := cause.Error()
	if c.role == roleNone {
		message = uuidPattern().ReplaceAllString(message, "$1")
	}
	return notReadyError(cause, message)
}

// notReadyError returns a not_ready error that keeps the reason of cause, if that
// reason is part of the HTTP API.
func notReadyError(cause error, message string) error {
	reason := errdetail.ReasonOf(cause)
	if reason == errdetail.DataDir {
		reason = ""
	}
	return errdetail.New(fsm.CodeNotReady, reason, message)
}
