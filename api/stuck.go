package api

import (
	"net/http"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

func (c *call) recordStuck(req wire.StuckRequest) (any, int, error) {
	detail := fsm.ClipLines(req.Detail, fsm.MaxStuckBytes)
	return c.proposeAndAccept(http.StatusOK, &fsm.RecordStuck{Key: req.Key, Token: req.Token, SessionId: req.SessionID, Detail: detail})
}
