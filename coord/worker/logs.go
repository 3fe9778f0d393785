package worker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const (
	logHolders = 5               // how many of a worker's last holders are asked for its output
	logTimeout = 2 * time.Second // for their responses
)

// Logs is the recent output of a worker.
type Logs struct {
	Lines []LogLine // oldest first
	// Missing has a sentence for each node whose output is unavailable.
	Missing []string
}

// LogLine is one line of a worker's output.
type LogLine struct {
	At     time.Time `json:"at"` // by the clock of the node
	NodeID string    `json:"node_id"`
	Token  uint64    `json:"token"`  // of the grant under which the worker ran
	Stream string    `json:"stream"` // "stdout", "stderr", "log" for Run.Log, or "run" for the end of a run
	Text   string    `json:"text"`   // valid UTF-8, which may include control characters
}

// logQuery is the request to a node, in JSON. The response is a []LogLine.
type logQuery struct {
	logKey
	Limit int `json:"limit"`
}

// Logs returns the last limit lines of a worker's output, or all that are kept if limit is 0. It
// reads them from the memory of the nodes that ran the worker, and waits up to two seconds for
// those.
func (c *Client) Logs(ctx context.Context, id string, limit int) (Logs, error) {
	w, err := c.Get(id)
	switch {
	case err != nil:
		return Logs{}, err
	case limit < 0:
		return Logs{}, fsm.Errorf(fsm.CodeInvalidArgument, "the limit is %d: it must be a number of lines, or 0 for all", limit)
	case c.node == nil:
		return Logs{}, fsm.Errorf(fsm.CodeWrongState, "a Client from NewRecordClient cannot read the output of workers")
	}
	v := c.state.View()
	holders, known := lastHolders(v, w.Worker)
	lines, errs := make([][]LogLine, len(holders)), make([]error, len(holders))
	var calls sync.WaitGroup
	for i, who := range holders {
		calls.Go(func() { lines[i], errs[i] = fetchLines(ctx, c.node, v, who, logQuery{logKeyOf(w.Worker), limit}) })
	}
	calls.Wait()
	if errors.Is(ctx.Err(), context.Canceled) {
		return Logs{}, ctx.Err()
	}
	all := slices.Concat(lines...)
	slices.SortStableFunc(all, func(a, b LogLine) int { return cmp.Compare(a.Token, b.Token) }) // clocks may differ
	logs := Logs{Lines: lastLines(all, limit)}
	for i, err := range errs {
		if err != nil {
			logs.Missing = append(logs.Missing, fmt.Sprintf("node %s %v", holders[i].NodeID, err))
		}
	}
	if !known && len(all) == 0 && w.State == fsm.WorkerFailed {
		logs.Missing = append(logs.Missing, "the node that ran the worker is no longer in the history, and may have restarted or left")
	}
	slices.Sort(logs.Missing)
	logs.Missing = slices.Compact(logs.Missing)
	return logs, nil
}

// lastHolders returns the instances that held w last. If the history may have dropped its
// grants, it returns all instances that run workers, and known is false.
func lastHolders(v *fsm.View, w *fsm.Worker) (holders []fsm.Identity, known bool) {
	for _, e := range slices.Backward(v.History(fsm.HistoryQuery{Key: fsm.WorkerKey(w.ID)})) {
		if len(holders) < logHolders && !slices.Contains(holders, *e.Who) {
			holders = append(holders, *e.Who)
		}
	}
	known = len(holders) > 0 || w.StartedAfter == 0
	if g, ok := v.Group(fsm.WorkersGroup); ok && !known {
		for _, s := range g.Members() {
			holders = append(holders, *s.Identity)
		}
	}
	return holders, known
}

// fetchLines asks one instance. Its error continues a sentence that begins with the node.
func fetchLines(ctx context.Context, node Node, v *fsm.View, who fsm.Identity, q logQuery) (lines []LogLine, err error) {
	restarted := errors.New("has restarted: see its log for the worker's earlier output")
	switch s, up := v.NodeSession(who.NodeID); {
	case !up:
		return nil, errors.New("is down or has left: see its log for the worker's output there")
	case s.InstanceID != who.InstanceID:
		return nil, restarted
	}
	ctx, cancel := context.WithTimeout(ctx, logTimeout)
	defer cancel()
	query, _ := json.Marshal(q) // never fails
	reply, err := node.ReadOutput(ctx, who, query)
	if err == nil && len(reply) > 0 {
		err = json.Unmarshal(reply, &lines)
	}
	switch {
	case errors.Is(err, fsm.ErrNotFound):
		return nil, restarted
	case errors.Is(err, context.DeadlineExceeded):
		return nil, errors.New("did not respond in time: try again, or see its log for the worker's output there")
	case err != nil:
		return nil, fmt.Errorf("did not return the worker's output: %w", err)
	}
	for i := range lines {
		lines[i].NodeID = who.NodeID
	}
	return lines, nil
}

func lastLines[T any](lines []T, limit int) []T {
	if limit > 0 && limit < len(lines) {
		return lines[len(lines)-limit:]
	}
	return lines
}
