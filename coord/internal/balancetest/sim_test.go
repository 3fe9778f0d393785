package balancetest

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/internal/balance"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/shared/loadreport"
)

var (
	fromFlag  = flag.Uint64("from", 1, "the first seed")
	seedsFlag = flag.Uint64("seeds", 0, "the number of seeds")
	traceFlag = flag.Bool("trace", false, "log each plan")
)

// sim runs a service on the state machine, the meters and the assigner, without raft. A move takes no time.
type sim struct {
	*run
	t       *testing.T
	state   *fsm.State
	index   uint64
	members []simMember
	grants  []grant
	moved   []uint64 // the revision of the plan that has granted each workload
	meters  []meter.Meter
	amounts []*float64

	// These belong to the planner, which runs on replica 0.
	history       balance.History
	loadsRevision uint64
	planAt        time.Time
}

type simMember struct {
	id     string // of the session and the instance; "" while it is down
	joined uint64
}

// keys holds the key of each workload.
var keys = func() (keys []string) {
	for w := range 1000 {
		keys = append(keys, fmt.Sprintf("%03d", w))
	}
	return keys
}()

// simulate runs a service for six hours. Its workloads report their loads only with byLoad.
func simulate(t *testing.T, service *service, byLoad bool) *run {
	n := len(service.demand)
	s := &sim{
		run: service.start(), t: t, state: fsm.NewState(), members: make([]simMember, service.replicas),
		grants: make([]grant, n), moved: make([]uint64, n), meters: make([]meter.Meter, n), amounts: make([]*float64, n),
	}
	s.createGroup()
	for replica := range s.members {
		s.join(replica)
	}
	s.plan(0, true, true)
	for at := tick; at <= history; at += tick {
		s.advance(at, s.grants, func(w int, amount float64) { s.amounts[w] = &amount })
		if byLoad {
			s.sample()
		}
		stopped, stops := s.restarts[at]
		started, starts := s.restarts[at-tick]
		if stops {
			s.stop(stopped)
		} else if starts {
			s.join(started)
		}
		s.plan(at, stops || starts, starts)
	}
	return s.run
}

func (s *sim) do(op fsm.Op) {
	s.index++
	outcome := s.state.Apply(s.index, 1, &fsm.Batch{Stamp: 1, Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(op)}}}})
	if err := fsm.ResultErr(outcome.Proposals[0].Results[0]); err != nil {
		s.t.Fatalf("%T: %v", op, err)
	}
}

func (s *sim) createGroup() {
	s.do(&fsm.InitCluster{ClusterId: "c", Version: fsm.Version})
	specs := make([]fsm.Spec, len(s.demand))
	for w := range specs {
		specs[w] = fsm.Spec{Key: keys[w], Weight: 1}
	}
	hash, puts, err := fsm.NewCatalog(specs)
	if err != nil {
		s.t.Fatal(err)
	}
	for _, put := range puts {
		s.do(put)
	}
	s.do(&fsm.PutGroup{Group: "g", CatalogHash: hash})
}

func (s *sim) join(replica int) {
	id := fmt.Sprintf("r%d-%d", replica, s.index)
	s.do(&fsm.OpenSession{SessionId: id, TtlMs: 10_000, NodeId: id, Boot: 1, Nonce: "x", InstanceId: id})
	s.do(&fsm.JoinGroup{Group: "g", SessionId: id, All: true})
	s.members[replica] = simMember{id, s.index}
}

func (s *sim) stop(replica int) {
	s.do(&fsm.CloseSession{SessionId: s.members[replica].id, Reason: fsm.CloseClosed})
	s.members[replica] = simMember{}
	for w, g := range s.grants {
		if g.replica == replica {
			s.grants[w] = grant{}
		}
	}
	if replica == 0 {
		s.history = balance.NewHistory(s.history.Homes())
	}
}

func (s *sim) sample() {
	samples := make([][]loadreport.Sample, len(s.members))
	for replica := range samples {
		samples[replica] = make([]loadreport.Sample, 0, 2*len(s.grants)/len(s.members))
	}
	for w, g := range s.grants {
		samples[g.replica] = append(samples[g.replica], loadreport.Sample{
			Workload: keys[w], Token: g.token, Amount: s.amounts[w], Seconds: tick.Seconds(), Meter: &s.meters[w],
		})
	}
	clear(s.amounts)
	v := s.state.View()
	for replica, m := range s.members {
		for _, op := range loadreport.Commands(v, "g", m.id, samples[replica]) {
			s.do(op)
		}
	}
}

// plan does what the planner of package coord does.
func (s *sim) plan(at time.Duration, membersChanged, joined bool) {
	now := time.Unix(1e9, 0).Add(at)
	g, _ := s.state.View().Group("g")
	changed := membersChanged || g.LoadsRevision != s.loadsRevision
	if !changed && (s.planAt.IsZero() || now.Before(s.planAt)) {
		return
	}
	p, replicas := s.problem(g)
	in := balance.Input{Now: now, Changed: changed, Joined: joined, Bursty: balance.IsBursty(g)}
	step := balance.Step{Review: true}
	if s.loadsRevision = g.LoadsRevision; g.LoadsRevision != 0 {
		step = s.history.Prepare(&p, in)
	}
	rebalances := joined || step.Review && !step.Wait
	if s.planAt = step.Next; !rebalances && !membersChanged {
		return
	}
	to, err := placement.Place(nil, p)
	if err != nil {
		s.t.Fatal(err)
	}
	moves, _ := placement.Moves(p, to, placement.MoveLimits{Most: -1})
	moves = slices.DeleteFunc(moves, func(m placement.Move) bool { return !rebalances && m.Cause == placement.CauseRebalance })
	revision := s.index
	for _, m := range moves {
		s.move(m.Workload, replicas[m.To])
		s.moved[m.Workload] = revision
	}
	if g.LoadsRevision != 0 {
		s.planAt = s.history.Record(&p, in, moves)
	}
	if *traceFlag && len(moves)+len(step.Behind) > 0 {
		s.t.Logf("%v: %d moves, %v behind; %s", at, len(moves), step.Behind, describe(p, to))
	}
}

// describe lists the loads and counts of the instances before and after a plan.
func describe(p placement.Problem, to placement.Assignment) (text string) {
	sizes := p.Loads()
	for _, owners := range [][]int{p.Current, to} {
		loads, counts := make([]float64, len(p.Instances)), make([]int, len(p.Instances))
		for w, i := range owners {
			if i != placement.None && sizes != nil {
				loads[i] += sizes[w]
				counts[i]++
			}
		}
		text += fmt.Sprintf(" %.2f %v", loads, counts)
	}
	return text
}

// problem returns the input of the assigner, and the replica of each instance in it.
func (s *sim) problem(g *fsm.Group) (p placement.Problem, replicas []int) {
	for replica, m := range s.members {
		if m.id != "" {
			replicas = append(replicas, replica)
			p.Instances = append(p.Instances, placement.InstanceInfo{ID: m.id, JoinedRevision: m.joined, Eligible: true})
		}
	}
	for w := range g.Workloads("") {
		info, owner := placement.WorkloadInfo{Key: w.Key, Load: w.Load.Rate, Measured: w.Load.Measured}, placement.None
		if i, _ := strconv.Atoi(w.Key); w.Lease != nil {
			info.MovedRevision, owner = s.moved[i], slices.Index(replicas, s.grants[i].replica)
		} else if w.Last != nil {
			info.MovedRevision = w.Last.Revision
		}
		p.Workloads, p.Current = append(p.Workloads, info), append(p.Current, owner)
	}
	return p, replicas
}

func (s *sim) move(w, replica int) {
	leaseKey := fsm.WorkloadKey("g", keys[w])
	s.do(&fsm.MoveWorkload{Group: "g", Workload: keys[w], ToInstance: s.members[replica].id})
	if former := s.grants[w]; former.token != 0 {
		s.do(&fsm.Release{Key: leaseKey, Token: former.token, SessionId: s.members[former.replica].id})
	}
	l, _ := s.state.View().Lease(leaseKey)
	s.grants[w], s.meters[w] = grant{replica, l.Token}, meter.Meter{}
}

// compare checks a run by load against one by count.
func compare(t *testing.T, byLoad, byCount *run) {
	ratio := byLoad.served / byCount.served
	t.Logf("%v: served %.3f by load and %.3f by count, ratio %.3f; %d moves after the first hour; constant %t",
		byLoad.service, byLoad.served/byLoad.demanded, byCount.served/byCount.demanded, ratio, byLoad.moves, byLoad.constant())
	if ratio < 0.97 {
		t.Error("balancing by load served less than 97% of what counting did")
	}
	if byLoad.overBound > 0 {
		t.Errorf("a replica had %d workloads", byLoad.overBound)
	}
	if allowed := (history - time.Hour).Hours() * float64(len(byLoad.demand)) / 30; byLoad.constant() && float64(byLoad.moves) > allowed {
		t.Error("a constant demand caused more than one move an hour for each 30 workloads")
	}
}

// eachSeed runs f for the seeds of the flags, of which there are by default the given number.
func eachSeed(t *testing.T, seeds uint64, f func(t *testing.T, seed uint64)) {
	if *seedsFlag > 0 {
		seeds = *seedsFlag
	}
	for seed := *fromFlag; seed < *fromFlag+seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			f(t, seed)
		})
	}
}

func TestLoadIsNoWorseThanCount(t *testing.T) {
	seeds := uint64(300)
	if testing.Short() {
		seeds = 10
	}
	eachSeed(t, seeds, func(t *testing.T, seed uint64) {
		s := newService(seed, 50)
		compare(t, simulate(t, s, true), simulate(t, s, false))
	})
}
