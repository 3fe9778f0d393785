package coord

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/shared/loadreport"
)

// measuredGrant is the load of a workload under its latest grant.
type measuredGrant struct {
	counter   *meter.Counter // nil before the first grant
	meter     meter.Meter
	sampledAt time.Time
}

func (lw *localWorkload) addsLoad() bool { return lw.busy() && lw.measured.counter.Reported() }

// sampleLoads measures the local workloads, and reports their loads if those have changed. It does
// nothing until the group has loads or a run has called AddLoad.
func (cl *coordinatorLoop) sampleLoads() {
	v, now := cl.c.View(), time.Now()
	g, known := v.Group(cl.name)
	if cl.session == nil || cl.stopped || !known {
		return
	}
	if cl.measures = cl.measures || g.LoadsRevision != 0 || cl.any((*localWorkload).addsLoad); !cl.measures {
		return
	}
	var samples []loadreport.Sample
	for _, key := range slices.Sorted(maps.Keys(cl.local)) {
		lw := cl.local[key]
		if m := &lw.measured; lw.busy() && now.After(m.sampledAt) {
			samples = append(samples, loadreport.Sample{
				Workload: key, Token: lw.token, Amount: m.counter.Take(), Seconds: now.Sub(m.sampledAt).Seconds(), Meter: &m.meter,
			})
			m.sampledAt = now
		}
	}
	for _, op := range loadreport.Commands(v, cl.name, cl.session.ID(), samples) {
		cl.wg.Go(func() {
			ctx, cancel := context.WithTimeout(cl.runs, releaseTimeout)
			defer cancel()
			if _, err := cl.c.Submit(ctx, op); err != nil {
				cl.log.Debug("cannot report loads; retrying after the next sample", slog.Any("error", err))
			}
		})
	}
}
