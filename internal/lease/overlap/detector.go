package overlap

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const (
	// runRetention is how long a finished run is kept for comparison with later reports.
	runRetention = 30 * time.Second
	// nodeRetention is how long a node that has stopped reporting is remembered.
	nodeRetention = time.Minute
	// maxRunsPerKey and maxTrackedRuns limit the runs in memory. Further runs are ignored,
	// which can hide an overlap but never cause a false one.
	maxRunsPerKey  = 8
	maxTrackedRuns = 64 << 10
	// maxUnrecorded limits the overlaps that wait to be committed.
	maxUnrecorded = 1024
)

// Detector tracks, on the leader, which node ran which key and when. It uses the round trips
// of the nodes' reports to map their clocks to its own, finds runs of one key that definitely
// overlapped, and measures the gaps between consecutive runs. Its state does not outlive the
// term. It only observes: no lease depends on it.
type Detector struct {
	machine   *fsm.Machine
	commit    protocol.LeaderCommitFunc
	lead      protocol.Leadership
	clock     clock.Clock
	suspend   *clock.SuspendDetector
	log       *slog.Logger
	observe   protocol.Observer
	wake      chan struct{} // capacity 1; an overlap waits to be recorded
	handovers handoverLog

	mu         sync.Mutex
	term       uint64 // the term being served, or 0
	nodes      map[string]*trackedNode
	keys       map[string]*trackedKey
	total      int           // runs in keys
	finished   []finishedRun // finished or abandoned runs, oldest first
	swept      time.Duration
	unrecorded []*fsm.RecordOverlap
}

// NewDetector returns a Detector that records overlaps through commit.
func NewDetector(cfg protocol.Config, commit protocol.LeaderCommitFunc) *Detector {
	return &Detector{
		machine: cfg.Machine, commit: commit, lead: cfg.Raft, clock: cfg.Clock, log: cfg.Log, observe: cfg.Observe,
		suspend: clock.NewSuspendDetector(cfg.Clock), wake: make(chan struct{}, 1),
	}
}

// Serve accepts reports and records overlaps for one term, until ctx is done.
func (d *Detector) Serve(ctx context.Context, term uint64) error {
	d.mu.Lock()
	d.term = term
	d.reset()
	_, _, _ = d.suspend.Check()
	d.unrecorded = nil
	d.mu.Unlock()
	d.handovers.reset(true)
	defer func() {
		d.handovers.reset(false)
		d.mu.Lock()
		defer d.mu.Unlock()
		d.term, d.nodes, d.keys, d.finished, d.unrecorded = 0, nil, nil, nil, nil
	}()
	for {
		select {
		case <-d.wake:
		case <-ctx.Done():
			return nil
		}
		for ctx.Err() == nil {
			d.mu.Lock()
			ops := make([]fsm.Op, 0, len(d.unrecorded))
			for _, o := range d.unrecorded {
				ops = append(ops, o)
			}
			d.mu.Unlock()
			if len(ops) == 0 {
				break
			}
			if _, err := d.commit(ctx, term, ops...); err != nil {
				d.log.Debug("recording overlaps failed; retrying", "error", err)
				_ = clock.Sleep(ctx, d.clock, protocol.LeaderRetry)
				continue
			}
			d.mu.Lock()
			d.unrecorded = d.unrecorded[len(ops):]
			d.mu.Unlock()
		}
	}
}

// reset discards everything that nodes have reported. d.mu must be held.
func (d *Detector) reset() {
	d.nodes, d.keys, d.total, d.finished = map[string]*trackedNode{}, map[string]*trackedKey{}, 0, nil
}

// Applied notes handovers: grants to a waiter, made by the entry that ended the previous
// grant. It is called on the apply goroutine.
func (d *Detector) Applied(o *fsm.Outcome) {
	if !d.handovers.recording() {
		return
	}
	var ended map[string]uint64
	for _, e := range o.Events {
		switch {
		case e.Type == fsm.EventLeaseEnded:
			if ended == nil {
				ended = map[string]uint64{}
			}
			ended[e.Key] = e.Token
		case e.Type == fsm.EventLeaseGranted && ended[e.Key] != 0:
			d.handovers.add(ended[e.Key], e.Token)
		}
	}
}

// Handle processes a report that was sent without a keep-alive.
func (d *Detector) Handle(from protocol.Sender, q *nodepb.RunReport) (*nodepb.RunReply, error) {
	arrived := d.clock.Boot()
	term, ok := d.lead.Serving()
	if !ok {
		return nil, protocol.NotLeaderError()
	}
	reply := d.Accept(from, term, q, arrived)
	if reply == nil {
		return nil, fsm.Errorf(fsm.CodeNotReady, "the run report was not accepted")
	}
	return reply, nil
}

// Accept processes a report. It returns nil if the report is missing or stale, if the detector
// is not serving term, or if this host was just suspended.
func (d *Detector) Accept(from protocol.Sender, term uint64, q *nodepb.RunReport, arrived time.Duration) *nodepb.RunReply {
	if q == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.term != term || term == 0 {
		return nil
	}
	if _, slept, _ := d.suspend.Check(); slept > 0 {
		// Instants mapped to this clock before it jumped are not comparable with later ones.
		d.reset()
		return nil
	}
	n := d.nodes[from.NodeID]
	if n != nil && n.isStale(from.Boot, q.Seq) {
		return nil
	}
	// A record is valid only for an unbroken series of reports. A restart or a new epoch withdraws
	// the earlier ones, and a node that names another term has not had a reply from this leader.
	sameEpoch := n != nil && n.Sender == from && n.epoch == q.Epoch
	if !sameEpoch || q.Term != term {
		n = d.trackNode(from, q.Epoch, n)
	}
	n.lastHeard = arrived
	if q.EchoSeq != 0 && q.EchoSeq == n.last.seq {
		n.needsResend = false
		back := roundTrip{
			sent: n.last.sent, arrived: n.last.arrived,
			answered: n.last.answered, received: time.Duration(q.EchoReceived),
		}
		if n.clock.add(back) {
			if n.last.complete {
				n.alive, n.aliveSeq = n.last.sent, n.last.seq
			}
			d.mapTimes(n, arrived)
		} else {
			d.log.Info("clock jump between this node and a peer; the peer's earlier runs are no longer checked for overlaps", "peer", from.NodeID)
			n = d.trackNode(from, q.Epoch, n)
			n.lastHeard = arrived
		}
	}
	if q.InstanceId != "" {
		n.instance = q.InstanceId
	}
	for _, x := range q.Runs {
		d.updateRun(n, q.Seq, x, arrived)
	}
	d.compareAll(n)
	d.sweep(arrived)
	n.last = lastReport{seq: q.Seq, sent: time.Duration(q.Sent), arrived: arrived, complete: !q.Partial, answered: d.clock.Boot()}
	return &nodepb.RunReply{Term: term, Again: n.needsResend}
}

// trackNode starts a new record for a node. The runs of the old record, if any, are abandoned
// with what is known about them.
func (d *Detector) trackNode(from protocol.Sender, epoch uint64, old *trackedNode) *trackedNode {
	n := &trackedNode{Sender: from, epoch: epoch, needsResend: old == nil, running: map[*trackedRun]struct{}{}, undecided: map[*trackedKey]struct{}{}}
	if old != nil {
		n.instance = old.instance
		d.abandonNode(old)
	}
	d.nodes[from.NodeID] = n
	return n
}

// abandonNode abandons the node's runs that are still running or not fully mapped.
func (d *Detector) abandonNode(n *trackedNode) {
	lost := slices.Clone(n.unmapped)
	for r := range n.running {
		lost = append(lost, r)
	}
	n.unmapped = nil
	for _, r := range lost {
		d.abandonRun(r, n.lastHeard)
	}
	d.compareAll(n)
}

// abandonRun freezes what is known about r, or removes r if its start is unknown.
func (d *Detector) abandonRun(r *trackedRun, now time.Duration) {
	delete(r.node.running, r)
	switch {
	case r.abandoned:
	case !r.startKnown:
		d.remove(r)
	default:
		known := r.leaderInterval()
		r.abandoned, r.wasAbandoned, r.over, r.end = true, true, false, known.until
		d.finished = append(d.finished, finishedRun{r, now})
	}
}

// updateRun applies a report's entry for one run.
func (d *Detector) updateRun(n *trackedNode, seq uint64, x *nodepb.RunInterval, now time.Duration) {
	k := d.keys[x.Key]
	var r *trackedRun
	if k != nil {
		if i := slices.IndexFunc(k.runs, func(r *trackedRun) bool { return r.id == x.Run && r.node.Sender == n.Sender }); i >= 0 {
			r = k.runs[i]
		}
	}
	switch {
	case r == nil:
		if x.Unknown {
			return
		}
		if r = d.addRun(x.Key, n, now); r == nil {
			return
		}
		r.id, r.token, r.seq, r.began = x.Run, x.Token, seq, time.Duration(x.Start)
		n.running[r] = struct{}{}
		n.unmapped = append(n.unmapped, r)
	case r.over:
		return
	case r.abandoned: // reported again, by a node that resends its runs as for a new leader
		r.abandoned, r.wasAbandoned, r.node, r.seq = false, true, n, seq
		n.running[r] = struct{}{}
		d.markUndecided(r.key)
	}
	switch {
	case x.Unknown:
		d.abandonRun(r, now)
	case x.Over:
		delete(n.running, r)
		r.over, r.ended, r.rests = true, time.Duration(x.End), x.Rests
		if r.startKnown {
			n.unmapped = append(n.unmapped, r)
		}
	}
}

// addRun starts to track a run. It returns nil if there is no room.
func (d *Detector) addRun(key string, n *trackedNode, now time.Duration) *trackedRun {
	k := d.keys[key]
	if k != nil && len(k.runs) >= maxRunsPerKey {
		i := slices.IndexFunc(k.runs, func(r *trackedRun) bool { return r.abandoned || r.endKnown })
		if i < 0 {
			return nil
		}
		d.remove(k.runs[i])
		k = d.keys[key]
	}
	if d.total >= maxTrackedRuns {
		return nil
	}
	if k == nil {
		k = &trackedKey{name: key}
		d.keys[key] = k
	}
	r := &trackedRun{node: n, key: k}
	for _, o := range k.runs {
		k.pairs = append(k.pairs, [2]*trackedRun{o, r})
	}
	k.runs = append(k.runs, r)
	d.total++
	d.markUndecided(k)
	return r
}

// markUndecided has k's runs compared at each report from a node that has one of them.
func (d *Detector) markUndecided(k *trackedKey) {
	if len(k.pairs) == 0 {
		return
	}
	for _, r := range k.runs {
		r.node.undecided[k] = struct{}{}
	}
}

// remove drops a run from memory.
func (d *Detector) remove(r *trackedRun) {
	k := r.key
	i := slices.Index(k.runs, r)
	if i < 0 {
		return
	}
	k.runs = slices.Delete(k.runs, i, i+1)
	k.pairs = slices.DeleteFunc(k.pairs, func(p [2]*trackedRun) bool { return p[0] == r || p[1] == r })
	delete(r.node.running, r)
	if d.total--; len(k.runs) == 0 {
		delete(d.keys, k.name)
		delete(r.node.undecided, k)
	}
}

// mapTimes maps to the leader's clock the instants that the newest round trip covers.
func (d *Detector) mapTimes(n *trackedNode, now time.Duration) {
	n.unmapped = slices.DeleteFunc(n.unmapped, func(r *trackedRun) bool {
		if !r.startKnown && n.clock.covers(r.began) {
			r.start, r.startKnown = n.clock.at(r.began), true
		}
		if r.over && !r.endKnown && n.clock.covers(r.ended) {
			r.end, r.endKnown = n.clock.at(r.ended), true
			d.finished = append(d.finished, finishedRun{r, now})
		}
		return r.startKnown && (!r.over || r.endKnown)
	})
}

// compareAll compares the runs that a report from n may have decided.
func (d *Detector) compareAll(n *trackedNode) {
	for k := range n.undecided {
		if d.compareRuns(k); len(k.pairs) == 0 {
			delete(n.undecided, k)
		}
	}
}

// compareRuns compares the undecided pairs of a key and drops those that are now decided.
func (d *Detector) compareRuns(k *trackedKey) {
	k.pairs = slices.DeleteFunc(k.pairs, func(p [2]*trackedRun) bool {
		a, b := p[0], p[1]
		if a.token > b.token {
			a, b = b, a
		}
		var x, y runInterval
		switch {
		case a.node == b.node && !a.wasAbandoned && !b.wasAbandoned:
			x, y = a.localInterval(), b.localInterval() // same clock, so no mapping is needed
		case a.startKnown && b.startKnown:
			x, y = a.leaderInterval(), b.leaderInterval()
		default:
			return false
		}
		v := compareIntervals(x, y)
		switch {
		case v.certain > 0:
			d.reportOverlap(a, b, v)
		case v.decided && x.over:
			d.reportGap(a, b, x.until, y.start)
		}
		return v.decided
	})
}

// reportOverlap counts and logs an overlap, and queues it to be recorded.
func (d *Detector) reportOverlap(a, b *trackedRun, v comparison) {
	d.observe.RecordOverlap()
	d.log.Error("two runs of one key overlapped: this must never happen, please report it",
		"key", a.key.name, "token_a", a.token, "token_b", b.token, "instance_a", a.node.instance, "instance_b", b.node.instance,
		"certain", v.certain, "doubt", v.uncertainty)
	if len(d.unrecorded) >= maxUnrecorded {
		return
	}
	d.unrecorded = append(d.unrecorded, &fsm.RecordOverlap{
		Key: a.key.name, TokenA: a.token, TokenB: b.token, InstanceA: a.node.instance, InstanceB: b.node.instance,
		CertainNs: int64(v.certain), UncertaintyNs: int64(v.uncertainty), Term: d.term,
	})
	syncutil.Notify(d.wake)
}

// reportGap measures the time between two consecutive runs, but only after a handover. Then no
// one else held the key between them, and a waiter wanted it the whole time.
func (d *Detector) reportGap(a, b *trackedRun, end, start timeBounds) {
	k := a.key
	if a.rests || d.handovers.from(b.token) != a.token {
		return
	}
	for _, r := range k.runs {
		// A handover has one gap, from the last run of a's grant to the first run of b's.
		followsA := r.token == a.token && r.node == a.node && r.began > a.began
		alreadyMeasured := r.token == b.token && r.gapMeasured
		if followsA || alreadyMeasured {
			return
		}
	}
	b.gapMeasured = true
	d.observe.RecordGap(gapBetween(end, start))
}

// sweep drops old runs and silent nodes. It drops finished runs early to make room for the next
// report, so that a high rate of locks does not keep other work from being checked.
func (d *Detector) sweep(now time.Duration) {
	i := 0
	for ; i < len(d.finished) && (now-d.finished[i].at > runRetention || d.total > maxTrackedRuns-maxReported); i++ {
		if r := d.finished[i].trackedRun; r.abandoned || r.over { // unless it was reported again
			d.remove(r)
		}
		d.finished[i] = finishedRun{}
	}
	d.finished = d.finished[i:]
	if now-d.swept < nodeRetention/4 {
		return
	}
	d.swept = now
	for id, n := range d.nodes {
		if now-n.lastHeard > nodeRetention {
			d.abandonNode(n)
			delete(d.nodes, id)
		}
	}
}

// Uncertainty returns the largest error of a mapped instant over all reporting nodes. ok is
// false if no node reports to this one.
func (d *Detector) Uncertainty() (worst time.Duration, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, n := range d.nodes {
		if k := len(n.clock.trips); k > 0 {
			worst, ok = max(worst, n.clock.at(n.clock.trips[k-1].sent).width()/2), true
		}
	}
	return worst, ok
}
