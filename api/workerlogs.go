package api

import (
	"net/http"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/wire"
)

// workerLogs takes no turn, because it may wait for a node that hangs.
func (c *call) workerLogs() (any, int, error) {
	view, _, err := c.readBrief()
	if err != nil {
		return nil, 0, err
	}
	resp := wire.WorkerLogs{Revision: view.Revision()}
	logs, err := worker.NewClient(c.node).Logs(c.context(), c.r.PathValue("id"), c.limit)
	resp.Lines, resp.Missing = append([]worker.LogLine{}, logs.Lines...), append([]string{}, logs.Missing...)
	return resp, http.StatusOK, err
}
