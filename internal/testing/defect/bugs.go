package defect

// A change replaces text that must occur exactly once in a file. In new, $0 stands for old, and $on for
// whether the bug is in effect. No two changes may overlap.
type change struct{ file, old, new string }

const (
	lessor    = "internal/lease/lessor.go"
	maintain  = "internal/lease/maintain.go"
	holder    = "internal/lease/holder.go"
	propose   = "internal/lease/propose/propose.go"
	raftSetup = "node/internal/raft/rafttransport/config.go"
	transport = "node/internal/raft/rafttransport/transport.go"
)

// bugs lists the planted bugs by name. Each breaks a guarantee.
var bugs = map[string][]change{
	// Release ignores the token.
	"ReleaseByKey": {{"fsm/lease.go", "if l.Token != op.Token {\n\t\treturn staleToken(op.Token, l.Token)\n\t}\n\tif l.SessionID != sess.ID {", "if $on { op = &Release{Token: l.Token, Failure: op.Failure} }; $0"}},
	// A leader's decision from an earlier term is applied.
	"ExpiryWithoutTerm": {{"fsm/state.go", "if term == s.term", "$0 || $on"}},
	// Restoring a snapshot resets the token counter.
	"TokenResetOnRestore": {{"fsm/snapshot_load.go", "l.s.cluster = clusterOf(r)", "$0; if $on { l.s.cluster.counter = 0 }"}},
	// Restoring a snapshot loses the cached results.
	"ResultsForgotten": {{"fsm/snapshot_load.go", "m := cachedResultOf(r)\n\tl.client.results", "if $on { return nil }; $0"}},
	// An ended session keeps its queue positions.
	"DeadGrant": {
		{"fsm/session.go", "if sess.waits != nil {\n\t\tfor _, key := range keysOf(sess.waits) {\n\t\t\ts.dequeue(", "if $on {} else $0"},
		{"fsm/queue.go", "ws, live := s.sessions.Get(w.SessionID)", "$0; if !live && $on { ws, live = deadSession(w), true }"},
		{"fsm/snapshot_load.go", "if !ok {\n\t\treturn errSession\n\t}\n\tw.Key", "if !ok && $on { sess, ok = deadSession(w), true }; $0"},
		{"fsm/state.go", "func NewState() *State {", "func deadSession(w *Waiter) *Session { return &Session{Opening: &Opening{ID: w.SessionID, Identity: nobody, Client: true}} }; $0"},
	},
	// A key admits one holder more than its limit.
	"ExtraSlot": {{"fsm/slots.go", "if holders >= int(allowed) {", "if $on && limit > 0 { allowed, limit = allowed+1, limit+1 }; $0"}},
	// A former holder can write the checkpoint.
	"UnfencedCheckpoint": {{"fsm/checkpoint.go", "if !ok || l.Token != op.Token", "$0 && !$on"}},
	// A delayed write replaces a newer checkpoint.
	"UnorderedCheckpoint": {{"fsm/checkpoint.go", "case op.Done || last < op.Sequence", "$0 || $on"}},
	// A run keeps the first value that its key had.
	"StaleValue": {{"keyed.go", "e == nil || !equalValues(e.value, value)", "$0 && !$on"}},
	// A run ends before the goroutines of Lease.Go.
	"GoroutinesLeft": {{"coord/call_go.go", "<-g.ended", "if !$on { $0 }"}},

	// A plan is applied even if its inputs have changed.
	"StalePlan": {{"fsm/group_plan.go", "if !g.acceptsPlan(op.Inputs)", "$0 && !$on"}},
	// A moved workload is granted before its owner has stopped.
	"MoveAtOnce": {{"fsm/group_plan.go", "s.changeLease(l, Transferring, p.successor, EventLeaseTransferring)", `$0; if $on { l, _ = s.leases.Get(key); s.releaseLease(l, "") }`}},
	// A successor is granted the workload even if it is no longer eligible.
	"SuccessorUnseen": {{"fsm/group_plan.go", "s.cluster.grantBar != 0 || s.mayRun(g, workload, to) != nil", "$0 && !$on"}},
	// Freeing a workload does not wake the planner.
	"FreeUnseen": {{"fsm/group_plan.go", "s.recordLastOwner(g, workload, l, reason)\n\ts.touchGroup(g)", "s.recordLastOwner(g, workload, l, reason); if !$on { s.touchGroup(g) }"}},

	// FinishLoad accepts the outcome of any attempt.
	"LateLoad": {{"fsm/worker_lifecycle.go", "if op.Attempt != w.Attempt {\n\t\treturn Errorf(CodeWrongState, \"load attempt", "if $on {} else $0"}},
	// FinishLoad ignores a start requested during the load.
	"LostStart": {{"fsm/worker_lifecycle.go", "starts := next.StartRequested && !next.KeepsRunning", "$0 && !$on"}},
	// A lost run moves its schedule's cursor back.
	"LostRunRewinds": {{"fsm/schedule.go", "st.Lost, st.LostRun = st.Lost+1, run.Scheduled", "$0; if $on { st.Cursor = min(st.Cursor, run.Scheduled.Due-1) }"}},
	// Skipped due times are not recorded.
	"SilentSkip": {{"fsm/schedule.go", "r.Total = s.addRun(next, run).Total", "if run.Outcome == OutcomeSkipped && $on { s.setJob(next); return nil }; $0"}},

	// A holder trusts its session for the whole TTL, counted from the response.
	"NoMargin": {
		{holder, "h.Locks = newRequestLocks(h)", "$0; if $on { h.policy = validityPolicy{ttl: cfg.Timing.SessionTTL} }"},
		{maintain, "b.next = got.sent + h.Timing.RenewInterval", "$0; if $on { got.sent = now }"},
	},
	// A keep-alive response counts before the replica has applied its revision.
	"UncoveredAnswers": {{maintain, "s.validity.confirm(", "if $on { applied = max(applied, got.changed) }; $0"}},
	// A grant extends the validity of its session, counted from when the acquire was sent.
	"AcquireTrusts": {
		{propose, "type Proposer struct {", "$0 Granted func(fsm.Op, time.Duration, *fsm.Result);"},
		{propose, "func (p *Proposer) await(ctx context.Context, op fsm.Op, c *command) (*fsm.Result, error) {", "$0 var sent time.Duration; if $on { sent = p.clock.Boot() };"},
		{propose, "if name, ok := responseFailpoint(op);", "if $on { p.Granted(op, sent, r.result) }; $0"},
		{"internal/lease/service.go", "s.Holder = newHolder(cfg, proposer.Propose, s.KeepAlives)", "$0; if p, ok := proposer.(*propose.Proposer); ok { p.Granted = s.Holder.granted }"},
		{holder, "// RenewAge returns", `func (m *Holder) granted(op fsm.Op, sent time.Duration, r *fsm.Result) {
			if a, ok := op.(*fsm.Acquire); ok && r.GetToken() != 0 {
				m.mu.Lock()
				if s := m.sessions[a.SessionId]; s != nil { s.validity.extend(ack{sent: sent}) }
				m.mu.Unlock()
				m.notify()
			}
		}
		$0`},
	},
	// A re-elected leader reuses the deadlines of its previous term.
	"OldDeadlines": {
		{lessor, "type lessor struct {", "$0 former map[string]*deadline;"},
		{lessor, "l.sessions, l.timers, l.queue = nil, nil, nil", "if $on { l.former = l.sessions }; $0"},
		{lessor, "l.push(d, now-l.paused+s.TTL)", "if old := l.former[s.ID]; old != nil { l.push(d, old.at); return d }; $0"},
	},
	// A start from a copied data directory counts as proof that the original has stopped.
	"CopyProof": {{"node/internal/guardclient/orphans.go", "ok, why := c.Ident.SameHost()", "$0; ok = ok || $on"}},
	// A leaving node overlooks its last run.
	"DrainForgets": {
		{maintain, "(ending || h.leaving.Err() != nil) && h.Runs.outstanding(s) == 0", "$0 || $on && h.Runs.outstanding(s) == 1 && h.leaving.Err() != nil"},
		{holder, "h.Runs.outstanding(s) > 0", "$0 && !($on && h.Runs.outstanding(s) == 1 && h.leaving.Err() != nil)"},
		{"internal/lease/requestlocks.go", "l.holder.Runs.closeIfIdle()", "($0 || $on)"},
		{"node/shutdown.go", "idle := n.Holder().Runs.Idle()", "$0; if $on && len(n.Runs()) == 1 { return true }"},
	},
	// A node reports a run of its own for each grant to another instance. The high bit keeps the IDs
	// of those runs apart from real ones.
	"DoubleRun": {{"internal/lease/claims.go", "for _, e := range o.Events {", `$0
		switch {
		case !$on || e.Who == nil || e.Who.InstanceID == r.self.InstanceID:
		case e.Type == fsm.EventLeaseGranted: r.reporter.Started(1<<63|e.Token, e.Key, e.Token)
		case e.Type == fsm.EventLeaseEnded: r.reporter.Finished(1<<63 | e.Token)
		}`}},

	// A command whose result has no data is acknowledged as soon as it is queued.
	"AckBeforeCommit": {{propose, "select {\n\tcase r := <-c.reply:\n\t\t", `switch op.(type) {
		case *fsm.Release, *fsm.CloseSession, *fsm.MarkInstance, *fsm.Transfer, *fsm.Revoke:
			if $on { return &fsm.Result{Revision: p.machine.View().Revision()}, nil }
		}
		$0`}},
	// Entries commit before they are on the leader's disk.
	"AckBeforeDisk": {{raftSetup, "dialer := &memberDialer{", "if $on { c.Durable = func(uint64, <-chan struct{}) error { return nil } }; $0"}},
	// A new leader serves before its replica has applied all committed entries.
	"NoBarrier": {{"node/leader.go", "func (n *Node) commitFirstEntry(ctx context.Context, term uint64) error {", `$0
		if $on && n.View().Cluster().ID != "" { n.core.Raft.ServedTerm.Store(term); n.core.Raft.Changes.Send(); return nil }`}},
	// A commit notice relies on what a peer acknowledged in an earlier term.
	"FormerNudge": {{transport, "clear(t.progress)", "if !$on { $0 }"}},
	// Raft handles heartbeats outside its main goroutine (hashicorp/raft#695).
	"HeartbeatFastPath": {
		{transport, "SetHeartbeatHandler(func(raft.RPC)) {}", "SetHeartbeatHandler(h func(raft.RPC)) { if $on { t.NetworkTransport.SetHeartbeatHandler(h) } }"},
		{raftSetup, "t.NetworkTransport.SetHeartbeatHandler(t.inbox.deliver)", "if !$on { $0 }"},
	},
	// raft.VerifyLeader replaces the quorum check of the term. It needs raft's own heartbeats.
	"VerifyLeaderProof": {
		{"node/internal/raft/raftsupervisor/supervisor.go", "// Snapshot takes a snapshot now.", `func (s *Supervisor) VerifyLeader() bool {
			inst := s.Instance.Load()
			return inst != nil && inst.Wait(context.Background(), inst.Raft.VerifyLeader()) == nil
		}
		$0`},
		{"internal/lease/readindex/verifier.go", "changed := v.lead.Changed()\n\tvoters := v.lead.Voters()", `if $on {
			if v.lead.(interface{ VerifyLeader() bool }).VerifyLeader() { return term, nil }
			return 0, protocol.NotLeaderError()
		}
		$0`},
		{raftSetup, "t.heartbeatGap = HeartbeatInterval(c.Timeout)", "if !$on { $0 }"},
	},
	// An initiator bootstraps without looking for others after it has committed.
	"NoBootstrapCheck": {{"node/internal/cluster/join/bootstrap.go", "blocked = j.checkNoCluster(j.staying)", "if !$on { $0 }"}},

	// A client counts the validity of a grant and its session from when it sent the acquire.
	"ValidFromAcquire": {{"client/acquire.go", "inherited := s.validUntil", "if $on { s.validUntil = s.c.now() + s.c.cfg.TTL*9/10 }; $0"}},
	// A client gives a grant the validity that its session has when the response arrives.
	"InheritAtResponse": {{"client/acquire.go", "if resp.Inherit &&", "if $on { inherited = s.validUntil }; $0"}},
}
