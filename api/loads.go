package api

import (
	"encoding/binary"
	"net/http"

	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/shared/loadreport"
	"github.com/miwnode/miwnode/internal/wire"
)

// sampleLoads adds a member's samples to its meters, and stores the loads if they have changed enough.
// The member keeps the meters, because its next request may reach another node.
func (c *call) sampleLoads(req wire.LoadsRequest) (any, int, error) {
	if req.SessionID == "" {
		return nil, 0, invalid("session_id is missing: name the session that has joined the group")
	}
	samples := make([]loadreport.Sample, len(req.Samples))
	for i, s := range req.Samples {
		if s.Amount < 0 || s.Seconds <= 0 {
			return nil, 0, invalid("samples[%d]: amount must not be negative, and seconds must be above 0", i)
		}
		samples[i] = loadreport.Sample{Workload: s.Workload, Token: s.Token, Amount: s.Amount, Seconds: s.Seconds, Meter: new(meter.Meter)}
		if len(s.Meter) > 0 { // a meter of another release may not decode, and then starts anew
			_, _ = binary.Decode(s.Meter, binary.BigEndian, samples[i].Meter)
		}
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
	resp := wire.LoadsSampled{Meters: make([][]byte, len(samples))}
	for i, s := range samples {
		resp.Meters[i], _ = binary.Append(nil, binary.BigEndian, s.Meter) // its size is fixed
	}
	return resp, http.StatusOK, nil
}
