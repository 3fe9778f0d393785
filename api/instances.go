package api

import (
	"math"
	"net/http"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/wire"
)

func (c *call) instances() (any, int, error) {
	var after fsm.EventID
	if s, given := c.query["after"]; given {
		var ok bool
		if after.Revision, after.Position, ok = parsePosition(s); !ok {
			return nil, 0, invalid("after is %q: it must be the next field of an earlier response", s)
		}
	}
	view, age, err := c.read()
	if err != nil {
		return nil, 0, err
	}
	resp := wire.Instances{Revision: view.Revision(), Age: age, Instances: []wire.Instance{}}
	var last fsm.EventID
	var size pageSize
	for s := range view.Instances() {
		at := fsm.EventID{Revision: s.Revision, Position: s.Position}
		if c.query["after"] != "" && !after.Less(at) {
			continue
		}
		if len(resp.Instances) == c.limit || size.full() {
			resp.Next = formatPosition(last.Revision, last.Position)
			break
		}
		last = at
		resp.Instances = appendEntry(resp.Instances, instanceOf(s), &size)
	}
	return resp, http.StatusOK, nil
}

func instanceOf(s *fsm.Session) wire.Instance {
	work, _ := s.Work()
	return wire.Instance{
		InstanceID: s.InstanceID, NodeID: s.NodeID, Name: s.Name,
		JoinedAt: timestamp(s.At), JoinedRevision: s.Revision,
		Draining: s.Draining(), Cordoned: s.Cordoned(), Drain: markOf(s.Drain), Cordon: markOf(s.Cordon),
		Zone: s.Zone, Labels: labelsOf(s.Labels), Leases: s.LeaseCount(), Work: work,
	}
}

func markOf(m *fsm.Mark) *wire.Mark {
	if m == nil {
		return nil
	}
	return &wire.Mark{Reason: m.Reason, By: m.By, At: timestamp(m.At), ExpiresIn: wire.Duration(m.ExpiresIn)}
}

// mark returns the handler for drain, undrain, cordon or uncordon.
func mark(kind fsmpb.Mark) func(*call) (any, int, error) {
	return withBody(func(c *call, req wire.MarkRequest) (any, int, error) {
		expires, err := millis("expires_in", req.ExpiresIn, wire.MaxTimeout)
		if err != nil {
			return nil, 0, err
		}
		return c.proposeAndAccept(http.StatusAccepted, &fsm.MarkInstance{
			InstanceId: c.r.PathValue("id"), Mark: kind, Reason: req.Reason, By: req.By, ExpiresInMs: expires,
		})
	})
}

// millis checks a duration from a request and converts it to milliseconds, rounding up.
func millis(name string, d wire.Duration, limit time.Duration) (int64, error) {
	if d < 0 || time.Duration(d) > limit {
		return 0, invalid("%s is %v: it must be between 0s and %v", name, d, limit)
	}
	return int64(math.Ceil(float64(d) / float64(time.Millisecond))), nil
}

// labelsOf converts the state's sorted labels to a map.
func labelsOf(labels []fsm.Label) map[string]string {
	m := make(map[string]string, len(labels))
	for _, l := range labels {
		m[l.Key] = l.Value
	}
	return m
}
