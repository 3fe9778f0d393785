package harness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

// JobClient records job executions, each under its own request ID. It retries a request
// through one node after another until the outcome is known, and resends some requests after
// that. Each execution must count once.
type JobClient struct {
	Name string
	Jobs []string
	R    *Recorder
	Rng  *rand.Rand // owned by Run
	// Endpoint returns the API of one of the Nodes, or nil while that node is down.
	Nodes    []string
	Endpoint func(node string) *HTTPEndpoint

	stream   *Stream
	requests int
}

// Run records executions and reads totals until ctx is done.
func (c *JobClient) Run(ctx context.Context) {
	c.stream = c.R.Stream(c.Name)
	for sleep(ctx, draw(c.Rng, 50*time.Millisecond, 700*time.Millisecond)) {
		job := c.Jobs[c.Rng.IntN(len(c.Jobs))]
		if c.Rng.IntN(5) == 0 {
			c.ReadTotal(ctx, job, c.Nodes[c.Rng.IntN(len(c.Nodes))])
			continue
		}
		c.record(ctx, job)
	}
}

func (c *JobClient) record(ctx context.Context, job string) {
	c.requests++
	id := fmt.Sprintf("%s-%d-%x", c.Name, c.requests, c.Rng.Uint64())
	p := c.stream.Call(Op{Kind: KindRecord, Key: job})
	total, err := c.recordWithRetry(ctx, job, id)
	if recordOutcome(p, err, total, 0) != OK || c.Rng.IntN(4) > 0 {
		return
	}
	// A client may retry because the response is late. The retry must return the same total.
	p = c.stream.Call(Op{Kind: KindRepeat, Key: job, Token: total})
	again, err := c.recordWithRetry(ctx, job, id)
	recordOutcome(p, err, again, 0)
}

// recordWithRetry retries a record until its outcome is known or ctx is done.
func (c *JobClient) recordWithRetry(ctx context.Context, job, id string) (total uint64, err error) {
	err = fsm.ErrUncertain
	sent := false
	for i := c.Rng.IntN(len(c.Nodes)); ctx.Err() == nil; i++ {
		if e := c.Endpoint(c.Nodes[i%len(c.Nodes)]); e != nil {
			rctx, cancel := context.WithTimeout(ctx, draw(c.Rng, 300*time.Millisecond, 2*time.Second))
			total, err = e.Record(rctx, job, id)
			cancel()
			switch outcomeOf(err) {
			case OK, Refused:
				return total, err
			case Uncertain:
				sent = true
			}
		}
		sleep(ctx, 50*time.Millisecond)
	}
	if sent {
		return 0, fsm.ErrUncertain
	}
	return 0, err
}

// ReadTotal reads a job's total through a node, linearizably.
func (c *JobClient) ReadTotal(ctx context.Context, job, node string) {
	e := c.Endpoint(node)
	if e == nil {
		return
	}
	if c.stream == nil {
		c.stream = c.R.Stream(c.Name)
	}
	rctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	p := c.stream.Call(Op{Node: node, Kind: KindTotal, Key: job})
	total, err := e.Total(rctx, job)
	recordOutcome(p, err, total, 0)
}

// Record records one execution of a job and returns the new total.
func (e *HTTPEndpoint) Record(ctx context.Context, job, requestID string) (uint64, error) {
	var r wire.JobRecorded
	err := e.send(ctx, admin.Request{Method: http.MethodPost, Path: "/v1/jobs/record", Body: wire.RecordJobRequest{Key: job}, IdempotencyKey: requestID}, &r)
	return r.Total, err
}

// Total returns the number of executions of a job. It is linearizable.
func (e *HTTPEndpoint) Total(ctx context.Context, job string) (uint64, error) {
	var j wire.Jobs
	err := e.send(ctx, admin.Request{Method: http.MethodGet, Path: "/v1/jobs", Query: url.Values{"key": {job}, "consistency": {"linearizable"}}}, &j)
	if err != nil || len(j.Jobs) == 0 {
		return 0, err
	}
	return j.Jobs[0].Total, nil
}
