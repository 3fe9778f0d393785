package fsm_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// model is the reference model: a second implementation of the rules in plain maps and slices.
// TestModel compares it with State on random histories.
type model struct {
	index, term     uint64
	stamp, lastSeen int64
	elapsed         int64
	tokens          uint64
	sessions        map[string]*modelSession
	opened          int
	leases          map[string]*modelLease
	queues          map[string][]*modelWaiter
	checkpoints     map[string]modelCheckpoint
	paused          map[string]bool
	clients         map[string]*modelClient
	keyed           []*modelKeyed
	events          []string
	ledger          []string
	version         uint32
	barred          bool
	rivals          map[string]uint64
	modelGroups
	workers map[string]*modelWorker
	ending  *modelSession   // whose leases are being ended
	seen    map[string]bool // rare cases, such as those of spreading
	search  *modelSearch
}

type modelSession struct {
	open    *fsm.OpenSession
	order   int
	changed uint64
	at      int64
	marks   map[string]uint64 // "drain", "cordon": revision
}

type modelLease struct {
	deleted uint64 // the sequence of the last deletion of its checkpoint
	orphan  bool   // its worker was deleted
	failed  bool   // it ends with a failure, or with its lock delay

	key, session, holder, instance, state, to string
	token, granted, changed                   uint64
	delay                                     bool
	holdLeft, at                              int64
	asks                                      []uint64
	group, by                                 string // of a lease that a group granted
	stuck                                     bool
	slotOf                                    string // the key that was requested with a limit
	limit                                     uint32
}

type modelWaiter struct {
	session, holder string
	delay           bool
	hold            int64
	asks            []uint64
	limit           uint32
	passedOver      int
}

type modelClient struct {
	boot, low uint64
	answers   map[uint64]*modelResult
}

type modelResult struct {
	code, token uint64
	total       uint64
	queued      bool
	slot        string
	session     string       // that was opened
	acquire     *fsm.Acquire // that was granted or queued
}

type modelKeyed struct {
	key, hash string
	elapsed   int64
	answer    *modelResult
}

func newModel() *model {
	return &model{
		tokens:   1 << 40,
		sessions: map[string]*modelSession{},
		leases:   map[string]*modelLease{},
		queues:   map[string][]*modelWaiter{},
		clients:  map[string]*modelClient{},
		rivals:   map[string]uint64{},

		checkpoints: map[string]modelCheckpoint{},
		paused:      map[string]bool{},
		modelGroups: newModelGroups(),
		workers:     map[string]*modelWorker{},
		seen:        map[string]bool{},
	}
}

func refusal(c fsm.Code) *modelResult { return &modelResult{code: uint64(c)} }

var modelDone = &modelResult{}

func (t *model) apply(index, term uint64, stamp int64, proposals []*fsm.Proposal) (out [][]*modelResult) {
	t.index, t.term, t.stamp = index, term, stamp
	if t.lastSeen != 0 && stamp > t.lastSeen {
		t.elapsed += stamp - t.lastSeen
	}
	t.lastSeen = stamp
	t.keyed = slices.DeleteFunc(t.keyed, func(k *modelKeyed) bool { return t.elapsed-k.elapsed >= int64(10*time.Minute) })
	t.advanceSearch()
	for _, p := range proposals {
		out = append(out, t.proposal(p))
	}
	return out
}

func (t *model) proposal(p *fsm.Proposal) (out []*modelResult) {
	c := t.clients[p.NodeId]
	if c == nil || p.Boot > c.boot {
		c = &modelClient{boot: p.Boot, answers: map[uint64]*modelResult{}}
		if p.NodeId != "" {
			t.clients[p.NodeId] = c
		}
	}
	closed := p.Boot < c.boot
	if !closed {
		c.low = max(c.low, p.LowWater)
		maps.DeleteFunc(c.answers, func(seq uint64, _ *modelResult) bool { return seq < c.low })
	}
	for _, cmd := range p.Commands {
		known, repeated := c.answers[cmd.Seq]
		switch {
		case closed:
			out = append(out, refusal(fsm.CodeWrongState))
		case cmd.Seq == 0:
			out = append(out, t.command(cmd))
		case cmd.Seq < c.low:
			out = append(out, refusal(fsm.CodeWrongState))
		case repeated:
			out = append(out, t.present(known))
		default:
			a := t.command(cmd)
			c.answers[cmd.Seq] = a
			out = append(out, a)
		}
	}
	return out
}

func (t *model) command(cmd *fsm.Command) *modelResult {
	op := fsm.OpOf(cmd)
	if cmd.IdempotencyKey == "" {
		return t.run(op)
	}
	for _, k := range t.keyed {
		if k.key != cmd.IdempotencyKey {
			continue
		}
		if k.hash != string(cmd.IdempotencyHash) {
			return refusal(fsm.CodeInvalidArgument)
		}
		a := t.present(k.answer)
		if op, ok := op.(*fsm.Acquire); ok && a.acquire != nil && a.code == 0 {
			t.askAgain(a.acquire, op.Ask)
		}
		return a
	}
	a := t.run(op)
	if a.code != uint64(fsm.CodeInvalidArgument) {
		t.keyed = append(t.keyed, &modelKeyed{cmd.IdempotencyKey, string(cmd.IdempotencyHash), t.elapsed, a})
	}
	return a
}

// present checks a cached result against the current state.
func (t *model) present(a *modelResult) *modelResult {
	if a.session != "" && t.sessions[a.session] == nil {
		return refusal(fsm.CodeSessionExpired)
	}
	if a.acquire == nil || a.code != 0 {
		return a
	}
	if t.sessions[a.acquire.SessionId] == nil {
		return &modelResult{code: uint64(fsm.CodeSessionExpired), acquire: a.acquire}
	}
	l := t.grantOf(a.acquire.Key, a.acquire.SessionId, a.acquire.Holder)
	if l != nil && l.state != "revoked" && (a.queued || a.token == l.token) {
		return l.result(a.acquire)
	}
	if a.queued && t.waits(a.acquire.Key, a.acquire.SessionId, a.acquire.Holder) != nil {
		return &modelResult{queued: true, acquire: a.acquire}
	}
	return &modelResult{code: uint64(fsm.CodeStaleToken), acquire: a.acquire}
}

func (t *model) waits(key, session, holder string) *modelWaiter {
	for _, w := range t.queues[key] {
		if w.session == session && w.holder == holder {
			return w
		}
	}
	return nil
}

func (t *model) emit(format string, args ...any) {
	t.events = append(t.events, strings.Join(strings.Fields(fmt.Sprintf(format, args...)), " "))
}

func (t *model) run(op fsm.Op) *modelResult {
	if a := t.gate(op); a != nil {
		return a
	}
	switch op := op.(type) {
	case *fsm.SetVersion:
		return t.setVersion(op)
	case *fsm.OpenSession:
		return t.open(op)
	case *fsm.CloseSession:
		if t.sessions[op.SessionId] == nil {
			return refusal(fsm.CodeSessionExpired)
		}
		t.end(op.SessionId, map[bool]string{true: "crashed", false: "closed"}[op.Reason == fsm.CloseCrashed])
		return modelDone
	case *fsm.ExpireSession:
		if op.Term != t.term {
			return refusal(fsm.CodeWrongState)
		}
		if t.sessions[op.SessionId] == nil {
			return refusal(fsm.CodeSessionExpired)
		}
		t.end(op.SessionId, "expired")
		return modelDone
	case *fsm.Acquire:
		return t.acquire(op)
	case *fsm.CancelWait:
		return t.cancel(op)
	case *fsm.Release:
		l := t.leases[op.Key]
		if t.sessions[op.SessionId] == nil {
			return refusal(fsm.CodeSessionExpired)
		}
		if l == nil || l.session != op.SessionId || l.token != op.Token {
			return refusal(fsm.CodeStaleToken)
		}
		if op.Failure != "" {
			t.emit("workload.failed %s %d %s", l.key, l.token, l.instance)
			if l.group != "" {
				t.failed(t.groups[l.group], l.workload(), l.instance)
			}
		}
		l.failed = op.Failure != ""
		if op.SessionLost {
			t.ending = t.sessions[op.SessionId]
		}
		t.countGrant(l, l.failed || op.SessionLost)
		t.giveUp(l)
		t.ending = nil
		return modelDone
	case *fsm.Transfer:
		return t.transfer(op)
	case *fsm.Revoke:
		l := t.leases[op.Key]
		switch {
		case l == nil || l.state == "barred" && l.holdLeft == 0:
			return refusal(fsm.CodeNotFound)
		case l.token != op.Token:
			return refusal(fsm.CodeStaleToken)
		case l.state == "barred":
			t.emit("lease.revoked %s %d %s", l.key, l.token, l.instance)
			l.holdLeft = 0
			t.unbar(l)
		case l.state != "revoked":
			t.change(l, "revoked", "", l.to, "lease.revoked")
		}
		return modelDone
	case *fsm.FreeRevoked:
		l := t.leases[op.Key]
		switch {
		case op.Term != t.term:
			return refusal(fsm.CodeWrongState)
		case l == nil || l.state == "barred":
			return refusal(fsm.CodeNotFound)
		case l.token != op.Token:
			return refusal(fsm.CodeStaleToken)
		case l.state != "revoked":
			return refusal(fsm.CodeWrongState)
		}
		t.countGrant(l, true)
		t.endLease(l, "revoked", true)
		return modelDone
	case *fsm.LiftBar:
		l := t.leases[op.Key]
		switch {
		case op.Term != t.term:
			return refusal(fsm.CodeWrongState)
		case l == nil || l.state != "barred":
			return refusal(fsm.CodeNotFound)
		case l.token != op.Token:
			return refusal(fsm.CodeStaleToken)
		}
		l.delay, l.failed = false, true
		t.unbar(l)
		l.failed = false
		return modelDone
	case *fsm.RecordHold:
		l := t.leases[op.Key]
		switch {
		case op.Term != t.term:
			return refusal(fsm.CodeWrongState)
		case l == nil || l.holdLeft == 0:
			return refusal(fsm.CodeNotFound)
		case l.token != op.Token:
			return refusal(fsm.CodeStaleToken)
		}
		l.holdLeft = min(l.holdLeft, op.LeftMs)
		t.unbar(l)
		return modelDone
	case *fsm.MarkInstance:
		return t.mark(op)
	case *fsm.PutCheckpoint:
		return t.putCheckpoint(op)
	case *fsm.DeleteCheckpoint:
		return t.deleteCheckpoint(op)
	case *fsm.PauseSingleton:
		return t.pauseSingleton(op)
	case *fsm.BarGrants:
		t.barred = true
		return modelDone
	case *fsm.ResumeGrants:
		return t.resume(op)
	case *fsm.RaiseTokens:
		return t.raiseTokens(op)
	}
	return t.runGroup(op)
}

func (t *model) resume(op *fsm.ResumeGrants) *modelResult {
	if op.Term != t.term || !t.barred {
		return refusal(fsm.CodeWrongState)
	}
	t.barred = false
	for _, g := range t.groups {
		g.inputs++
	}
	for _, key := range slices.Sorted(maps.Keys(t.queues)) {
		t.serve(key, "", modelHandover{})
	}
	return modelDone
}

func (t *model) raiseTokens(op *fsm.RaiseTokens) *modelResult {
	t.tokens = max(t.tokens, op.TokenFloor)
	for _, key := range slices.Sorted(maps.Keys(t.leases)) {
		if l := t.leases[key]; l.token <= op.TokenFloor && l.state != "barred" {
			t.run(&fsm.Revoke{Key: key, Token: l.token})
		}
	}
	if op.RivalId != "" {
		t.rivals[op.RivalId] = max(t.rivals[op.RivalId], op.TokenFloor)
	}
	return modelDone
}

// unbar frees a barred key once nothing bars it.
func (t *model) unbar(l *modelLease) {
	if l.state == "barred" && !l.delay && l.holdLeft == 0 {
		t.emit("lease.unbarred %s %d %s", l.key, l.token, l.instance)
		delete(t.leases, l.key)
		t.freed(l)
	}
}

func (t *model) acquire(op *fsm.Acquire) *modelResult {
	s, l := t.sessions[op.SessionId], t.grantOf(op.Key, op.SessionId, op.Holder)
	w := &modelWaiter{op.SessionId, op.Holder, op.LockDelayMs > 0, op.MinHoldMs, modelRefs(op.Ask), op.Limit, 0}
	free := t.room(op.Key, op.Limit)
	head := t.head(op.Key)
	awaitsReplicas := head != nil && t.spreads(head) && t.room(op.Key, 0) != ""
	if t.barred || t.paused[op.Key] || head != nil && !awaitsReplicas {
		free = ""
	}
	switch {
	case s == nil:
		return refusal(fsm.CodeSessionExpired)
	case l != nil && l.state != "revoked":
		if l.key == op.Key && op.Limit != 0 || l.key != op.Key && op.Limit != l.limit {
			return refusal(fsm.CodeInvalidArgument)
		}
		t.askAgain(op, op.Ask)
		return l.result(op)
	case s.marks["drain"] != 0:
		return refusal(fsm.CodeDraining)
	case s.marks["cordon"] != 0 && !op.Wait:
		return refusal(fsm.CodeWrongState)
	case free == "" && !op.Wait:
		return refusal(fsm.CodeLeaseHeld)
	}
	grantable := free != "" && s.marks["cordon"] == 0
	earlier, h := t.waits(op.Key, op.SessionId, op.Holder), mayWait
	switch {
	case grantable && !(op.Wait && t.spreads(w)):
		return t.admit(op.Key, w).result(op)
	case earlier == nil:
		t.queues[op.Key] = append(t.queues[op.Key], w)
	case earlier.limit != op.Limit:
		return refusal(fsm.CodeInvalidArgument)
	default:
		t.askAgain(op, op.Ask)
		h = modelHandover{}
	}
	if grantable {
		t.serve(op.Key, "", h)
		if l := t.grantOf(op.Key, op.SessionId, op.Holder); l != nil {
			return l.result(op)
		}
	}
	return &modelResult{queued: true, acquire: op}
}

func modelRefs(ask uint64) []uint64 {
	if ask == 0 {
		return nil
	}
	return []uint64{ask}
}

// asks returns the ask numbers of a queue position or, if there is none, of a grant.
func (t *model) asks(key, session, holder string) *[]uint64 {
	if w := t.waits(key, session, holder); w != nil {
		return &w.asks
	}
	if l := t.grantOf(key, session, holder); l != nil {
		return &l.asks
	}
	return nil
}

func (t *model) askAgain(op *fsm.Acquire, ask uint64) {
	asks := t.asks(op.Key, op.SessionId, op.Holder)
	switch {
	case asks == nil, len(*asks) == 0, slices.Contains(*asks, ask):
	case ask == 0, len(*asks) == 8:
		*asks = nil
	default:
		*asks = append(slices.Clone(*asks), ask)
	}
}

func (t *model) cancel(op *fsm.CancelWait) *modelResult {
	if t.sessions[op.SessionId] == nil {
		return refusal(fsm.CodeSessionExpired)
	}
	if op.Ask != 0 {
		asks := t.asks(op.Key, op.SessionId, op.Holder)
		if asks == nil || !slices.Contains(*asks, op.Ask) {
			return modelDone
		}
		if len(*asks) > 1 {
			*asks = slices.DeleteFunc(slices.Clone(*asks), func(a uint64) bool { return a == op.Ask })
			return modelDone
		}
	}
	if w := t.waits(op.Key, op.SessionId, op.Holder); w != nil {
		t.queues[op.Key] = slices.DeleteFunc(t.queues[op.Key], func(o *modelWaiter) bool { return o == w })
		t.serveAllAfter(op.Key)
	} else if l := t.grantOf(op.Key, op.SessionId, op.Holder); l != nil {
		l.holdLeft = 0
		t.giveUp(l)
	}
	return modelDone
}

func (t *model) transfer(op *fsm.Transfer) *modelResult {
	l := t.leases[op.Key]
	switch {
	case l == nil || l.state == "barred":
		return refusal(fsm.CodeNotFound)
	case l.token != op.Token:
		return refusal(fsm.CodeStaleToken)
	case l.state == "revoked", t.barred, l.group == "" && t.paused[l.requested()]:
		return refusal(fsm.CodeWrongState)
	}
	to := t.sessions[t.instance(op.ToInstance)]
	switch {
	case to == nil:
		return refusal(fsm.CodeNotFound)
	case !t.mayRun(to.open.SessionId):
		return refusal(fsm.CodeWrongState)
	case !slices.ContainsFunc(t.queues[l.requested()], func(w *modelWaiter) bool { return w.session == to.open.SessionId }):
		return refusal(fsm.CodeWrongState)
	case l.state == "transferring" && l.to == op.ToInstance:
		return modelDone
	}
	l.state, l.by, l.to, l.changed, t.sessions[l.session].changed = "transferring", op.By, op.ToInstance, t.index, t.index
	t.emit("lease.transferring %s %d %s", l.key, l.token, l.instance)
	return modelDone
}

func (t *model) mayRun(session string) bool { return len(t.sessions[session].marks) == 0 }

func (t *model) grant(key string, w *modelWaiter) *modelLease {
	t.tokens++
	s := t.sessions[w.session]
	s.changed = t.index
	l := &modelLease{
		key: key, session: w.session, holder: w.holder, instance: s.open.InstanceId, state: "held",
		token: t.tokens, granted: t.index, at: t.stamp, changed: t.index, delay: w.delay, holdLeft: w.hold, asks: w.asks,
	}
	t.leases[key] = l
	t.emit("lease.granted %s %d %s", key, l.token, l.instance)
	return l
}

// serve admits the successor's first waiter if there is room for it, and then the eligible waiters
// in order until there is no room for one.
func (t *model) serve(key, successor string, h modelHandover) {
	admitFirst := func(instance string) bool {
		i := slices.IndexFunc(t.queues[key], func(w *modelWaiter) bool {
			return t.mayRun(w.session) && (instance == "" || t.sessions[w.session].open.InstanceId == instance)
		})
		if i < 0 || t.barred || t.paused[key] || t.room(key, t.queues[key][i].limit) == "" {
			return false
		}
		if instance == "" && t.spreads(t.queues[key][i]) {
			t.spread(key, h)
			return false
		}
		t.admit(key, t.queues[key][i])
		t.queues[key] = slices.Delete(slices.Clone(t.queues[key]), i, i+1)
		return true
	}
	if successor != "" {
		admitFirst(successor)
	}
	for admitFirst("") {
	}
}

func (t *model) giveUp(l *modelLease) {
	t.endLease(l, map[string]string{"held": "released", "transferring": "moved", "revoked": "revoked"}[l.state], false)
}

func (t *model) endLease(l *modelLease, reason string, lost bool) {
	t.ledger = append(t.ledger, fmt.Sprintf("%s %d %s %d-%d %s", l.key, l.token, l.instance, l.granted, t.index, reason))
	t.emit("lease.ended %s %d %s %s", l.key, l.token, l.instance, reason)
	if s := t.sessions[l.session]; s != nil {
		s.changed = t.index
	}
	t.loseRuns(l)
	if l.orphan {
		delete(t.checkpoints, l.key)
	}
	if l.delay = l.delay && lost; l.delay || l.holdLeft > 0 {
		l.stuck, l.failed = false, false
		l.state, l.session, l.holder, l.asks, l.changed = "barred", "", "", nil, t.index
		return
	}
	delete(t.leases, l.key)
	l.failed = l.failed || reason == "expired" || reason == "crashed" || reason == "restarted"
	if !t.passOn(l, reason) {
		t.freed(l)
	}
}
