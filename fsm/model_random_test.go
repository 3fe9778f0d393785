package fsm_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// generator produces random entries over few keys and sessions, so that commands conflict.
type generator struct {
	r     *rand.Rand
	model *model // to name tokens and revisions that exist
	boots map[string]uint64
	seq   map[string]uint64
	sent  []*fsm.Proposal // to repeat
	// groups adds group and job commands, and direct acquires of workload keys.
	groups bool
	// workers adds worker commands and raises the cluster to state version 3 along the way.
	workers bool
	// spread makes most acquires those of singletons that spread.
	spread bool
}

var (
	modelKeys      = []string{"k1", "k2", "k3", "k4"}
	modelSlotKeys  = []string{"k1", "k1#0", "k1#1", "k1#2", "k2"}
	modelGroupKeys = []string{"g/w1", "g/w2", "g/w3", "g/w4", "h/w1", "h/w3", "k1"}
)

func pick[T any](g *generator, from []T) T { return from[g.r.IntN(len(from))] }

func newGenerator(seed uint64) *generator {
	g := &generator{r: rand.New(rand.NewPCG(seed, 1)), model: newModel(), boots: map[string]uint64{}, seq: map[string]uint64{}}
	g.groups, g.workers = seed%2 == 1, seed%4 == 3
	g.model.version = 1
	switch {
	case seed >= spreadSeeds:
		g.spread, g.groups, g.workers, g.model.version = true, seed%4 == 1, false, 16-uint32(seed%3/2)
		if g.groups && seed%8 == 1 {
			g.model.version = 17
		}
	case g.groups && seed%3 == 0:
		g.model.version = 15 - uint32(seed/12%2)
	case g.workers:
		g.model.version = 2
	case g.groups:
		g.model.version = 11 - uint32(seed/4%8) // job failures are refused below 6, run times below 7, holds below 8 and bars below 9
	case seed%8 == 2:
		g.model.version = 10
	case seed%8 == 4:
		g.model.version = 11
	case seed%8 == 6:
		g.model.version = 12
	case seed%16 == 8:
		g.model.version = 13
	}
	return g
}

// keys returns every key that a session may wait for.
func (g *generator) keys() []string {
	switch {
	case g.workers:
		return slices.Concat(modelGroupKeys, modelWorkerKeys)
	case g.groups:
		return modelGroupKeys
	case g.model.version >= 10:
		return modelSlotKeys
	}
	return modelKeys
}

func (g *generator) session() string { return pick(g, []string{"a", "b", "c", "d", "e"}) }

func (g *generator) token(key string) uint64 {
	if l := g.model.leases[key]; l != nil && g.r.IntN(8) != 0 {
		return l.token
	}
	return token(uint64(1 + g.r.IntN(10)))
}

func (g *generator) termOf() uint64 {
	if g.r.IntN(6) == 0 {
		return g.model.term - 1
	}
	return g.model.term
}

func (g *generator) op() fsm.Op {
	key, s := pick(g, g.keys()), g.session()
	if g.model.version >= 8 {
		switch n := g.r.IntN(100); {
		case n == 0:
			return &fsm.BarGrants{BarMs: 1000, Reason: "the cluster is new"}
		case n == 1:
			return &fsm.RaiseTokens{TokenFloor: g.model.tokens - 5 + g.r.Uint64N(10), RivalId: pick(g, []string{"", "c2", "c3"})}
		case n == 2, n < 6 && g.model.barred:
			return &fsm.ResumeGrants{Term: g.termOf()}
		}
	}
	if l := g.model.leases[key]; g.spread && l != nil && l.session != "" && g.r.IntN(6) == 0 {
		return &fsm.Release{Key: key, Token: l.token, SessionId: l.session, Failure: "failed"}
	}
	if g.spread && g.r.IntN(2) == 0 {
		return &fsm.Acquire{Key: key, SessionId: s, Holder: "runner-spread-1", Wait: true, LockDelayMs: pick(g, []int64{0, 0, 0, 1000})}
	}
	if g.groups && g.r.IntN(3) != 0 {
		return g.groupOp()
	}
	if g.model.version >= 7 && g.r.IntN(10) == 0 {
		key = g.leaseKey(key)
		return &fsm.RecordHold{Key: key, Token: g.token(key), LeftMs: pick(g, []int64{0, 0, 2000}), Term: g.termOf()}
	}
	if g.model.version >= 14 && !strings.HasPrefix(key, "miw/") && g.r.IntN(15) == 0 {
		return &fsm.PauseSingleton{Key: key, Paused: g.r.IntN(3) == 0}
	}
	if g.model.version >= 10 && g.r.IntN(8) == 0 {
		return g.checkpointOp(g.leaseKey(key))
	}
	holder := pick(g, []string{"", "", "h"})
	if g.spread {
		holder = pick(g, []string{"", "runner-1", "runner-spread-1", "runner-spread-1"})
	}
	ask := uint64(g.r.IntN(4))
	n := g.r.IntN(26)
	if n >= 15 {
		key = g.leaseKey(key)
	} else if g.model.version >= 11 && !g.groups && !g.spread && g.r.IntN(3) != 0 {
		key = "k1"
	}
	switch n {
	case 0, 1, 2:
		if g.r.IntN(3) == 0 && (!g.spread || s == "e") {
			open := &fsm.OpenSession{SessionId: s, TtlMs: 10_000}
			if g.r.IntN(2) == 0 {
				open.InstanceId = "client-" + s
			}
			return open
		}
		node := pick(g, []string{"n1", "n2", "n3"})
		boot := 1 + g.boots[node]
		if g.r.IntN(3) == 0 {
			boot = max(1, g.boots[node])
		}
		g.boots[node] = max(boot, g.boots[node])
		open := &fsm.OpenSession{SessionId: s, TtlMs: 10_000, NodeId: node, Boot: boot, Nonce: "x", InstanceId: fmt.Sprintf("%s-%d", node, boot), RestartProved: g.r.IntN(2) == 0}
		if g.spread { // a node for each session
			open.NodeId, open.InstanceId = "n"+fmt.Sprint(1+s[0]-'a'), fmt.Sprint(s, "-", boot)
		} else if g.model.version >= 4 && boot%3 == 0 {
			open.Marks = []*fsm.MarkInstance{{InstanceId: open.InstanceId, Mark: fsm.MarkCordon}}
		}
		if g.model.version >= 17 && g.groups && boot%2 == 0 {
			open.PanickedKey = pick(g, modelGroupKeys)
		}
		return open
	case 3:
		if g.groups && g.r.IntN(3) != 0 {
			return g.groupOp() // sessions live longer
		}
		return &fsm.CloseSession{SessionId: s, Reason: pick(g, closeReasons)}
	case 4:
		if g.groups && g.r.IntN(3) != 0 {
			return g.groupOp()
		}
		return &fsm.ExpireSession{SessionId: s, Term: g.termOf()}
	case 5, 6, 7, 8, 9, 10, 11, 12:
		if g.groups { // few direct acquires, so that groups get their keys
			key = pick(g, []string{"k1", "k1", "k1", "g/w1"})
			if g.workers && g.r.IntN(2) == 0 {
				key = fsm.LoadKey(pick(g, modelWorkerIDs))
			}
		}
		acquire := &fsm.Acquire{Key: key, SessionId: s, Holder: holder, Wait: g.r.IntN(3) != 0, LockDelayMs: int64(g.r.IntN(2)) * 1000, Ask: ask}
		if g.model.version >= 7 {
			acquire.MinHoldMs = pick(g, []int64{0, 1000, 3000})
		}
		if g.model.version >= 11 || g.model.version == 10 && g.r.IntN(10) == 0 {
			acquire.Limit = pick(g, []uint32{0, 2, 2, 3, 3, 3})
			if key != "k1" && g.r.IntN(2) == 0 {
				acquire.Limit = 0
			}
			if g.r.IntN(3) != 0 { // so that slots are rarely all barred
				acquire.MinHoldMs = 0
			}
		}
		return acquire
	case 13, 14:
		return &fsm.CancelWait{Key: key, SessionId: s, Holder: holder, Ask: ask}
	case 15, 16, 17:
		if l := g.model.leases[key]; l != nil && l.session != "" && g.r.IntN(4) != 0 {
			s = l.session
		}
		release := &fsm.Release{Key: key, Token: g.token(key), SessionId: s}
		if (g.groups || g.spread) && g.r.IntN(3) == 0 {
			release.Failure = "failed"
		}
		release.SessionLost = g.model.version >= 16 && g.r.IntN(3) == 0
		return release
	case 18, 19:
		to := "n1-1"
		w := g.model.queues[key]
		if l := g.model.leases[key]; l != nil {
			w = g.model.queues[l.requested()]
		}
		if len(w) > 0 {
			if s := g.model.sessions[pick(g, w).session]; s.open.InstanceId != "" {
				to = s.open.InstanceId
			}
		}
		return &fsm.Transfer{Key: key, Token: g.token(key), ToInstance: to}
	case 20:
		return &fsm.Revoke{Key: key, Token: g.token(key)}
	case 21:
		return &fsm.FreeRevoked{Key: key, Token: g.token(key), Term: g.termOf()}
	case 22:
		return &fsm.LiftBar{Key: key, Token: g.token(key), Term: g.termOf()}
	}
	m := &fsm.MarkInstance{InstanceId: "n2-1", Mark: pick(g, marks)}
	if g.groups && g.r.IntN(2) == 0 {
		m.Mark = fsm.MarkUndrain
	} else if g.spread && g.r.IntN(2) == 0 { // so that most waiters are eligible
		m.Mark = fsm.MarkUncordon
	}
	if s := g.model.sessions[s]; s != nil && s.open.InstanceId != "" {
		m.InstanceId = s.open.InstanceId
		if revision := s.marks["drain"]; (m.Mark == fsm.MarkUndrain || m.Mark == fsm.MarkUncordon) && revision != 0 && g.r.IntN(2) == 0 {
			m.MarkedRevision, m.Term = revision, g.termOf()
		}
	}
	return m
}

var closeReasons = []fsmpb.EndReason{fsm.CloseClosed, fsm.CloseCrashed}

var marks = []fsmpb.Mark{fsm.MarkDrain, fsm.MarkUndrain, fsm.MarkUndrain, fsm.MarkCordon, fsm.MarkUncordon, fsm.MarkUncordon}

func (g *generator) proposal() *fsm.Proposal {
	if len(g.sent) > 0 && g.r.IntN(6) == 0 && (!g.groups || g.r.IntN(5) == 0) {
		return pick(g, g.sent) // a retry, maybe a very late one
	}
	node := pick(g, []string{"p1", "p2"})
	if g.spread { // the state knows a node by its proposals
		node = "n" + node[1:]
	}
	p := &fsm.Proposal{NodeId: node, Boot: 1 + g.model.index/100}
	for range 1 + g.r.IntN(3) {
		c := fsm.NewCommand(g.op())
		if g.r.IntN(3) != 0 {
			g.seq[node]++
			c.Seq = g.seq[node]
			if g.r.IntN(10) == 0 {
				c.Seq += 3 // out of order
			}
		}
		if g.r.IntN(5) == 0 && (!g.groups || g.r.IntN(4) == 0) {
			c.IdempotencyKey = fmt.Sprintf("i%d", g.r.IntN(6))
			c.IdempotencyHash = []byte(strings.Repeat(pick(g, []string{"1", "1", "1", "2"}), 32))
		}
		p.Commands = append(p.Commands, c)
	}
	if g.seq[node] > 5 {
		p.LowWater = g.seq[node] - uint64(g.r.IntN(5))
	}
	g.sent = append(g.sent, p)
	return p
}

var histories = flag.Int("histories", 60, "how many random histories TestModel compares")

// State and the reference model agree on every result, event and record of random histories.
// Restoring a snapshot at any point changes nothing, and an earlier View never changes.
func TestModel(t *testing.T) {
	testenv.SkipSlow(t)
	n := *histories
	if testing.Short() {
		n = 15
	}
	for seed := range n {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { compareModel(t, uint64(seed), 300) })
	}
}

func compareModel(t *testing.T, seed uint64, entries int) *model {
	g := newGenerator(seed)
	l := newTestLog(t)
	l.term = 2
	other := fsm.NewState() // never restored
	replay(t, other, 1, 1, l.stamp, []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(&fsm.InitCluster{ClusterId: "c1", Version: 1})}}})
	g.model.index, g.model.term, g.model.lastSeen = 1, 2, l.stamp
	keys := g.keys()
	if g.model.version > 1 {
		raise := &fsm.SetVersion{Version: g.model.version}
		l.done(raise)
		replay(t, other, l.index, l.term, l.stamp, []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(raise)}}})
	}
	type kept struct {
		view *fsm.View
		hash [32]byte
	}
	var views []kept
	if g.groups {
		entries *= 2
	}
	for range entries {
		step := g.r.Int64N(int64(20 * time.Second))
		if g.spread { // so that some sessions are starting
			step /= 100
		}
		if g.spread && g.r.IntN(50) == 0 { // so that some grants are long
			step += int64(10 * time.Minute)
		}
		l.stamp += step
		if g.r.IntN(40) == 0 {
			l.stamp -= int64(time.Minute)
		}
		if g.r.IntN(30) == 0 {
			l.term++
			g.model.term = l.term
		}
		var proposals []*fsm.Proposal
		for range 1 + g.r.IntN(2) {
			proposals = append(proposals, g.proposal())
		}
		g.model.events = nil
		want := g.model.apply(l.index+1, l.term, l.stamp, proposals)
		got := l.batch(proposals...)
		compareResults(t, l.index, proposals, got, want)
		var events []string
		for i, e := range got.Events {
			if want := (fsm.EventID{Revision: l.index, Position: uint32(i + 1)}); e.ID != want {
				t.Errorf("event %v, want %v", e.ID, want)
			}
			events = append(events, modelEventLine(e))
		}
		equalLines(t, fmt.Sprintf("events of entry %d", l.index), events, g.model.events)
		replay(t, other, l.index, l.term, l.stamp, proposals)
		switch g.r.IntN(12) {
		case 0:
			l.state = reload(t, l.state)
		case 1, 2, 3:
			v := l.state.View()
			views = append(views, kept{v, v.Hash()})
			checkInvariants(t, v)
			checkQueues(t, v, keys)
			equalLines(t, fmt.Sprintf("state at %d", l.index), dumpView(v, keys), g.model.dump())
		}
		if t.Failed() {
			t.FailNow()
		}
	}
	if got, want := l.state.View().Hash(), other.View().Hash(); got != want {
		t.Errorf("snapshots on the way changed the state: hash %x, want %x", got[:4], want[:4])
	}
	for _, k := range views {
		if k.view.Hash() != k.hash {
			t.Errorf("the view of revision %d changed later", k.view.Revision())
		}
	}
	return g.model
}

func replay(t *testing.T, s *fsm.State, index, term uint64, stamp int64, proposals []*fsm.Proposal) {
	data, err := fsm.EncodeBatch(&fsm.Batch{Proposals: proposals})
	if err != nil {
		t.Fatal(err)
	}
	b, err := fsm.DecodeBatch(fsm.AppendStamp(data, stamp))
	if err != nil {
		t.Fatal(err)
	}
	s.Apply(index, term, b)
}

func compareResults(t *testing.T, index uint64, proposals []*fsm.Proposal, got *fsm.Outcome, want [][]*modelResult) {
	t.Helper()
	for i, p := range proposals {
		for j, cmd := range p.Commands {
			r, w := got.Proposals[i].Results[j], want[i][j]
			g := modelResult{code: uint64(r.Code), token: r.Token, queued: r.Queued, total: r.Total}
			if g.code != w.code || g.token != w.token || g.queued != w.queued || g.total != w.total || r.SlotKey != w.slot {
				t.Errorf("entry %d, %T{%v} seq %d key %q: got code %v token %d queued %v (%s), want code %v token %d queued %v",
					index, fsm.OpOf(cmd), fsm.OpOf(cmd), cmd.Seq, cmd.IdempotencyKey, fsm.Code(r.Code), g.token, r.Queued, r.Message, fsm.Code(w.code), w.token, w.queued)
			}
		}
	}
}

func modelEventLine(e *fsm.Event) string {
	words := []string{e.Type.String()}
	if e.Key != "" {
		words = append(words, e.Key, fmt.Sprint(e.Token))
	}
	extra := []string{e.Who.InstanceID, e.EndReason.String()}
	if w := e.Worker; w != nil {
		extra = append(extra, w.State.String())
		if w.StartRequested {
			extra = append(extra, "start")
		}
		if w.Error != nil {
			extra = append(extra, w.Error.Type)
		}
	}
	for _, w := range extra {
		if w != "" {
			words = append(words, w)
		}
	}
	return strings.Join(words, " ")
}

// The generator reaches the expected events and result codes.
func TestModel_Coverage(t *testing.T) {
	seen := map[string]bool{}
	codes := map[fsm.Code]bool{}
	for seed := range uint64(20) {
		g := newGenerator(seed)
		g.model.term = 2
		for i := range uint64(300 * (1 + 3*(seed%2))) {
			seen["grants barred"] = seen["grants barred"] || g.model.barred
			seen["a rival"] = seen["a rival"] || len(g.model.rivals) > 0
			g.model.noteSlots(seen)
			for _, answers := range g.model.apply(i+2, 2, int64(i+1)*second, []*fsm.Proposal{g.proposal()}) {
				for _, a := range answers {
					codes[fsm.Code(a.code)] = true
				}
			}
		}
		for _, e := range g.model.events {
			seen[strings.Fields(e)[0]] = true
			if f := strings.Fields(e); f[0] == "lease.ended" {
				seen["ended "+f[len(f)-1]] = true
			}
		}
	}
	want := []string{
		"ended closed", "ended crashed", "ended expired", "ended moved", "ended released", "ended restarted", "ended revoked",
		"instance.cordoned", "instance.draining", "instance.joined", "instance.left", "instance.uncordoned",
		"instance.undrained", "lease.ended", "lease.granted", "lease.revoked", "lease.transferring", "lease.unbarred",
		"session.closed", "session.expired", "session.opened",
		"group.planned", "group.updated", "job.recorded",
		"workload.assigned", "workload.failed", "workload.kept", "workload.moved", "workload.paused", "workload.pinned",
		"workload.preparing", "workload.resumed", "workload.stuck", "workload.unpinned",
		"worker.created", "worker.loaded", "worker.load_failed", "worker.reloading", "worker.start_requested", "worker.start_withdrawn",
		"worker.started", "worker.stopped", "worker.failed", "worker.deleted", "version.raised",
		"grants barred", "a rival",
		"slot held", "slot transferring", "slot revoked", "slot barred", "three slots", "mixed limits", "ordinary lease on a slot",
		"waiter held back", "checkpoint", "checkpoint done", "checkpoint of an earlier grant",
	}
	for _, w := range want {
		if !seen[w] {
			t.Errorf("the generator never makes %q", w)
		}
	}
	for _, c := range []fsm.Code{fsm.CodeDone, fsm.CodeInvalidArgument, fsm.CodeNotFound, fsm.CodeLeaseHeld, fsm.CodeStaleToken, fsm.CodeDraining, fsm.CodeAlreadyExists, fsm.CodeWrongState, fsm.CodeSessionExpired, fsm.CodeETagMismatch} {
		if !codes[c] {
			t.Errorf("the generator never meets %v", c)
		}
	}
}
