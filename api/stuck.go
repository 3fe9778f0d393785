package api

import (
	"net/http"

	"github.com/miwnode/miwnode/fsm"
)

// StuckRequest is the body of POST /v1/leases/stuck, by which a holder reports that its work was
// told to stop and has not. The lease stays held, and is listed as stuck until it ends.
type StuckRequest struct {
	Key       string `json:"key"`
	Token     uint64 `json:"token"`
	SessionID string `json:"session_id"`
	// Detail is the reason and the stack of the work. It is cut to 16 KiB.
	Detail string `json:"detail,omitempty"`
}

func (c *call) recordStuck(req StuckRequest) (any, int, error) {
	detail := fsm.ClipLines(req.Detail, fsm.MaxStuckBytes)
	return c.proposeAndAccept(http.StatusOK, &fsm.RecordStuck{Key: req.Key, Token: req.Token, SessionId: req.SessionID, Detail: detail})
}
