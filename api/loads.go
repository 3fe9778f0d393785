package api

import (
	"encoding/binary"
	"net/http"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/shared/loadreport"
	"github.com/miwnode/miwnode/internal/wire"
)

// maxSampleSeconds is longer than any grant, and keeps the arithmetic of a meter finite.
const maxSampleSeconds = 1e9

// sampleLoads adds a member's samples to its meters, and stores the loads if they have changed enough.
// The member keeps the meters, because its next request may reach another node.
func (c *call) sampleLoads(req wire.LoadsRequest) (any, int, error) {
	if req.SessionID == "" {
		return nil, 0, invalid("session_id is missing: name the session that has joined the group")
	}
	samples := make([]loadreport.Sample, len(req.Samples))
	for i, s := range req.Samples {
		if s.Amount != nil && *s.Amount < 0 || s.Seconds <= 0 || s.Seconds > maxSampleSeconds {
			return nil, 0, invalid("samples[%d]: amount must not be negative, and seconds must be above 0 and at most %g", i, maxSampleSeconds)
		}
		samples[i] = loadreport.Sample{Workload: s.Workload, Token: s.Token, Amount: s.Amount, Seconds: s.Seconds, Meter: decodeMeter(s.Meter)}
	}
	view := c.node.View()
	g, err := findGroup(view, c.r.PathValue("name"))
	if err != nil {
		return nil, 0, err
	}
	ctx, cancel := c.detachedContext()
	defer cancel()
	for _, op := range loadreport.Commands(view, g.Name, req.SessionID, samples) {
		if _, err := c.commit(ctx, op); err != nil {
			return nil, 0, err
		}
	}
	resp := wire.LoadsSampled{Revision: c.node.View().Revision(), Meters: make([][]byte, len(samples))}
	for i, s := range samples {
		resp.Meters[i], _ = binary.Append(nil, binary.BigEndian, s.Meter) // its size is fixed
	}
	return resp, http.StatusOK, nil
}

// decodeMeter returns a new meter in place of one that is damaged or of another release. A member keeps
// its meters after a refusal, so refusing one would end its reports for as long as the grant lasts.
func decodeMeter(b []byte) *meter.Meter {
	m := new(meter.Meter)
	n, err := binary.Decode(b, binary.BigEndian, m)
	valid := err == nil && n == len(b) && m.Step.Sum <= 2*fsm.MaxLoad*m.Step.Time
	for _, x := range []float64{m.Age, m.WarmUp, m.Silence, m.History, m.Average, m.Idle, m.Settled, m.Step.Time, m.Step.Sum, m.Step.Reports} {
		valid = valid && x >= 0 && x <= fsm.MaxLoad*maxSampleSeconds
	}
	if !valid {
		*m = meter.Meter{}
	}
	return m
}
