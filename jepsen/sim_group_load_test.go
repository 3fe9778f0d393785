package jepsen_test

import (
	"context"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/replay"
)

const culprit = "w00"

// loadedGroup makes a few workloads of the group heavy, and lets the culprit kill its process.
// It runs in a bubble.
type loadedGroup struct {
	totals *replay.Totals
	deadly atomic.Bool
	held   atomic.Bool
}

// run adds load beside a run until the returned function is called.
func (g *loadedGroup) run(s *simCluster, sn *simNode, p *simProcess, workload string, lease *coord.Lease) (stop func()) {
	ctx, cancel := context.WithCancel(lease.Context())
	s.wg.Go(func() {
		for ran := 1; syncutil.Sleep(ctx, time.Second) == nil; ran++ {
			if lease.AddLoad(1); (int64(workload[2])+s.cfg.seed)%5 == 0 {
				lease.AddLoad(20)
			}
			if workload == culprit && g.deadly.Load() && ran > int(s.cfg.seed%3) && s.processOf(sn.name) == p {
				s.c.Net.Crash(s.c.Host(sn.index)) // the runs return before the node stops, and must not release their leases
				s.exit(sn, p, "the culprit")
				return
			}
		}
	})
	return cancel
}

// begin lets the loads become known and the culprit strike. In most seeds the other faults begin only
// once it is held, because they keep refuting the search.
func (g *loadedGroup) begin(s *simCluster) {
	s.wg.Go(func() { g.watch(s) })
	rng := rand.New(rand.NewPCG(uint64(s.cfg.seed), 0x686f6c64))
	time.Sleep(time.Duration(100+rng.IntN(45)) * time.Second)
	g.deadly.Store(true)
	for left := min(rng.IntN(4), 1) * 90; left > 0 && !g.held.Load(); left-- {
		time.Sleep(time.Second)
	}
	s.calm.Store(false)
}

// end disarms the culprit, and ends any hold as an operator would.
func (g *loadedGroup) end(s *simCluster) {
	g.deadly.Store(false)
	time.Sleep(s.cfg.timing.SessionTTL + 8*s.cfg.timing.RaftTimeout) // until the last death is recorded
	for _, workload := range s.cfg.group.names() {
		if err := (simSteering{s}).Steer(s.ctx, "resume", workload, ""); err != nil {
			s.t.Errorf("resume %s: %v", workload, err)
		}
	}
}

// watch records each hold, and each wait of a suspect for a voter, as a pause of its workload,
// and counts the moves that loads have caused.
func (g *loadedGroup) watch(s *simCluster) {
	var seen uint64
	held, waiting := map[string]func(){}, map[string]func(){}
	for syncutil.Sleep(s.ctx, 100*time.Millisecond) == nil {
		v := simSteering{s}.view()
		if v == nil || v.Revision() <= seen {
			continue
		}
		events, _ := v.Events(fsm.AfterRevision(seen))
		seen = v.Revision()
		for _, workload := range s.cfg.group.names() {
			key := fsm.WorkloadKey("g", workload)
			switch waits := v.CrashSearch().Delays(key); {
			case waits && waiting[key] == nil:
				waiting[key] = s.r.Kept("pause-workload", key, "wait of "+key)
				g.totals.Add("waits of suspects", 1)
			case !waits && waiting[key] != nil:
				waiting[key]()
				delete(waiting, key)
			}
		}
		for e := range events {
			switch {
			case e.Type == fsm.EventWorkloadPaused && e.Note.By == fsm.ByCrashHold:
				held[e.Key] = s.r.Kept("pause-workload", e.Key, "hold of "+e.Key)
				g.held.Store(true)
				g.totals.Add("holds", 1)
			case e.Type == fsm.EventWorkloadResumed && held[e.Key] != nil:
				held[e.Key]()
				delete(held, e.Key)
			case e.Type == fsm.EventWorkloadMoved && strings.Contains(e.Note.Reason, "estimated load"):
				g.totals.Add("moves by load", 1)
			}
		}
	}
}
