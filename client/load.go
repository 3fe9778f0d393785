package client

import (
	"context"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// sampleTimeout is how long a node may take to store loads. It ends before the next sample.
const sampleTimeout = meter.Interval / 2

// AddLoad records that the workload has done n units of work, such as rows, requests or seconds. All
// workloads of a group must use the same unit. The default assigner then evens out the measured loads
// instead of the number of workloads. Call it with 0 while there is nothing to do: a workload that
// reports nothing keeps its last load for an hour, and then counts as average.
//
// AddLoad sends no request and takes a few nanoseconds, so a request handler can call it. It ignores
// a negative or non-finite n. Outside a group, or on a nil Lease, it has no effect.
func (l *Lease) AddLoad(n float64) {
	if l != nil {
		l.load.Add(n)
	}
}

// loadSampler sends the loads of one call of Join. The nodes do the averaging.
type loadSampler struct {
	c     *Client
	group string

	mu       sync.Mutex
	grants   []*sampledGrant
	measures bool // a run has called AddLoad
}

// sampledGrant is a workload's lease. Only loadSampler.run changes its fields.
type sampledGrant struct {
	lease     *Lease
	workload  string
	sampledAt time.Duration // on Client.now
	meter     []byte
}

// track samples l until it is released.
func (s *loadSampler) track(l *Lease, workload string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.grants = append(s.grants, &sampledGrant{lease: l, workload: workload, sampledAt: l.trackedAt})
}

// run sends samples until ctx is done. It sends nothing until a run has called AddLoad.
func (s *loadSampler) run(ctx context.Context, sessionID string) {
	for syncutil.Sleep(ctx, meter.Interval) == nil {
		grants, measures := s.held()
		if !measures {
			continue
		}
		body, now := loadsRequest{SessionID: sessionID}, s.c.now()
		grants = slices.DeleteFunc(grants, func(g *sampledGrant) bool { return now <= g.sampledAt })
		for _, g := range grants {
			body.Samples = append(body.Samples, loadSample{
				Workload: g.workload, Token: g.lease.token, Amount: g.lease.load.Take(), Seconds: (now - g.sampledAt).Seconds(), Meter: g.meter,
			})
			g.sampledAt = now
		}
		if meters, err := s.send(ctx, body); err != nil {
			s.c.cfg.Logger.Debug("cannot report loads; retrying after the next sample", "group", s.group, "error", err)
		} else if len(meters) == len(grants) {
			for i, g := range grants {
				g.meter = meters[i]
			}
		}
	}
}

// held forgets the grants that have been released, and returns the others.
func (s *loadSampler) held() (_ []*sampledGrant, measures bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.grants = slices.DeleteFunc(s.grants, func(g *sampledGrant) bool {
		released := syncutil.IsClosed(g.lease.released) // read first, so that the run's last AddLoad counts
		s.measures = s.measures || g.lease.load.Reported()
		return released
	})
	return slices.Clone(s.grants), s.measures
}

// send makes one attempt. Client.do would repeat it during an outage, and let its outcome change the
// node and the pace of the keep-alives.
func (s *loadSampler) send(ctx context.Context, body loadsRequest) (meters [][]byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout+responseGrace)
	defer cancel()
	var resp loadsResponse
	_, err = s.c.nodes[s.c.preferred.Load()].Do(ctx, apiclient.Request{
		Method: "POST", Path: groupPath(s.group) + "/loads", Query: url.Values{"timeout": {sampleTimeout.String()}},
		Token: *s.c.token.Load(), Body: body,
	}, &resp)
	return resp.Meters, err
}
