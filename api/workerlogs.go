package api

import (
	"net/http"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
)

// WorkerLogs is the response to GET /v1/workers/{id}/logs.
type WorkerLogs struct {
	Revision uint64           `json:"revision"`
	Lines    []worker.LogLine `json:"lines"` // oldest first
	// Missing has a sentence for each node whose output is unavailable.
	Missing []string `json:"missing"`
}

// workerLogs takes no turn, because it may wait for a node that hangs.
func (c *call) workerLogs() (any, int, error) {
	view, _, err := c.readBrief()
	if err != nil {
		return nil, 0, err
	}
	state, ok := c.node.(worker.State)
	if !ok {
		return nil, 0, fsm.Errorf(fsm.CodeWrongState, "a %T cannot read the output of workers: embed *node.Node in it", c.node)
	}
	resp := WorkerLogs{Revision: view.Revision()}
	logs, err := worker.NewClient(state).Logs(c.context(), c.r.PathValue("id"), c.limit)
	resp.Lines, resp.Missing = append([]worker.LogLine{}, logs.Lines...), append([]string{}, logs.Missing...)
	return resp, http.StatusOK, err
}
