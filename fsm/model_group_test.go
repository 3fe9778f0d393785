package fsm_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// This file is the reference model of groups and jobs.

type modelGroups struct {
	catalogs map[string][]string // by hash
	groups   map[string]*modelGroup
	jobs     map[string]*modelJob
}

type modelGroup struct {
	name, assigner, catalog string
	put                     bool
	inputs, planned         uint64
	compatible              map[uint64]bool           // the values of inputs that a compatible change led to
	applied                 uint64                    // inputs of the last plan or part
	members                 map[string]*fsm.JoinGroup // by session
	notes                   map[string]*modelNotes    // by workload
	reports                 map[string]bool           // by session
	measured                bool
}

type modelNotes struct {
	pin            string
	pinned, paused uint64 // revisions
	failed         string
	failures       int
	last           string
	held           bool // the pause is a crash hold
	load           fsm.Load
}

func newModelGroups() modelGroups {
	return modelGroups{catalogs: map[string][]string{}, groups: map[string]*modelGroup{}, jobs: map[string]*modelJob{}}
}

func (t *model) runGroup(op fsm.Op) *modelResult {
	switch op := op.(type) {
	case *fsm.PutCatalog:
		var keys []string
		for _, w := range op.Workloads {
			keys = append(keys, w.Key)
		}
		t.catalogs[op.Hash] = keys
		return modelDone
	case *fsm.PatchCatalog:
		return t.patchCatalog(op)
	case *fsm.PutGroup:
		return t.putGroup(op)
	case *fsm.JoinGroup:
		return t.joinGroup(op)
	case *fsm.LeaveGroup:
		return t.leaveGroup(op)
	case *fsm.PlanGroup:
		return t.planGroup(op)
	case *fsm.MoveWorkload:
		return t.moveWorkload(op)
	case *fsm.SetPin:
		return t.setPin(op)
	case *fsm.SetPause:
		return t.setPause(op)
	case *fsm.Prepared:
		return t.prepared(op)
	case *fsm.ForgetFailure:
		l, a := t.ownLease(fsm.WorkloadKey(op.Group, op.Workload), op.Token, op.SessionId, op.Group)
		if l == nil {
			return a
		}
		n := t.groups[op.Group].note(op.Workload)
		n.failed, n.failures = "", 0
		return modelDone
	case *fsm.RecordStuck:
		l, a := t.ownLease(op.Key, op.Token, op.SessionId, "")
		if l == nil {
			return a
		}
		if !l.stuck {
			l.stuck = true
			t.emit("workload.stuck %s %d %s", l.key, l.token, l.instance)
		}
		return modelDone
	case *fsm.ReportLoads:
		return t.reportLoads(op)
	case *fsm.ResumeSuspects:
		return t.resumeSuspects(op)
	case *fsm.ForgetLoads:
		return t.forgetLoads(op)
	case *fsm.RecordSleep:
		t.ledger = append(t.ledger, fmt.Sprintf("%s %d %s %d-%d slept", op.Key, op.Token, op.InstanceId, t.index, t.index))
		t.emit("lease.slept %s %d %s", op.Key, op.Token, op.InstanceId)
		return modelDone
	case *fsm.RecordRuns: // changes nothing that the model describes
		return modelDone
	case *fsm.RecordJob:
		return t.recordJob(op)
	case *fsm.DeleteGroup:
		return t.deleteGroup(op)
	}
	return t.runWorker(op)
}

// ownLease finds the lease that a session has under a token, or the refusal.
func (t *model) ownLease(key string, token uint64, session, group string) (*modelLease, *modelResult) {
	l := t.leases[key]
	switch {
	case t.sessions[session] == nil:
		return nil, refusal(fsm.CodeSessionExpired)
	case group != "" && t.groups[group] == nil, l == nil, l.state == "barred":
		return nil, refusal(fsm.CodeNotFound)
	case l.token != token, l.session != session:
		return nil, refusal(fsm.CodeStaleToken)
	}
	return l, nil
}

func (g *modelGroup) note(workload string) *modelNotes {
	if g.notes[workload] == nil {
		g.notes[workload] = &modelNotes{}
	}
	return g.notes[workload]
}

// wanted is the sorted union of the group's catalog and those of its members.
func (t *model) wanted(g *modelGroup) (out []string) {
	if g.name == "workers" && t.version >= 3 {
		for id, w := range t.workers {
			if w.wanted() {
				out = append(out, id)
			}
		}
		slices.Sort(out)
		return out
	}
	out = append(out, t.catalogs[g.catalog]...)
	for _, m := range g.members {
		out = append(out, t.catalogs[m.CatalogHash]...)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func (t *model) wants(g *modelGroup, workload string) bool {
	return slices.Contains(t.wanted(g), workload)
}

func (t *model) declares(m *fsm.JoinGroup, workload string) bool {
	if len(m.Runtimes) > 0 {
		w := t.workers[workload]
		return w.wanted() && slices.Contains(m.Runtimes, w.needs())
	}
	return m.All || slices.Contains(m.Keys, workload) || slices.Contains(t.catalogs[m.CatalogHash], workload)
}

// changed runs change and asks the owners of workloads that became unwanted to stop.
func (t *model) changed(g *modelGroup, change func()) {
	before := t.wanted(g)
	change()
	for _, w := range before {
		if !t.wants(g, w) {
			t.tell(t.leases[fsm.WorkloadKey(g.name, w)], g, fsm.ByGroup)
		}
	}
}

func (t *model) tell(l *modelLease, g *modelGroup, by string) {
	if l == nil || l.group != g.name || t.sessions[l.session] == nil || l.state == "revoked" || l.state == "transferring" && l.to == "" {
		return
	}
	t.change(l, "transferring", by, "", "lease.transferring")
}

func (t *model) change(l *modelLease, state, by, to, event string) {
	l.state, l.by, l.to, l.changed, t.sessions[l.session].changed = state, by, to, t.index, t.index
	t.emit("%s %s %d %s", event, l.key, l.token, l.instance)
}

func modelAssigner(s *fsm.GroupSettings) string { return cmp.Or(s.GetAssigner(), "sticky") }

func (t *model) newGroup(name string) *modelGroup {
	t.groups[name] = &modelGroup{name: name, assigner: "sticky", compatible: map[uint64]bool{}, members: map[string]*fsm.JoinGroup{}, notes: map[string]*modelNotes{}}
	return t.groups[name]
}

func (t *model) patchCatalog(op *fsm.PatchCatalog) *modelResult {
	base := t.catalogs[op.BaseHash]
	switch {
	case t.version < 16:
		return refusal(fsm.CodeWrongState)
	case t.catalogs[op.Hash] != nil:
		return modelDone
	case base == nil:
		return refusal(fsm.CodeNotFound)
	}
	keys := except(base, op.Removed)
	for _, w := range op.Workloads {
		keys = append(keys, w.Key)
	}
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	if len(except(op.Removed, base)) > 0 || fsm.CatalogHash(specsOf(keys...)) != op.Hash {
		return refusal(fsm.CodeInvalidArgument)
	}
	t.catalogs[op.Hash], t.seen["a patched catalog"] = keys, true
	return modelDone
}

// except returns the keys that are not in others.
func except(keys, others []string) []string {
	return slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return slices.Contains(others, key) })
}

func (t *model) putGroup(op *fsm.PutGroup) *modelResult {
	if op.CatalogHash != "" && t.catalogs[op.CatalogHash] == nil {
		return refusal(fsm.CodeNotFound)
	}
	g := t.groups[op.Group]
	if g == nil {
		g = t.newGroup(op.Group)
	} else if g.put && g.assigner == modelAssigner(op.Settings) && g.catalog == op.CatalogHash {
		return modelDone
	}
	t.raise(g, g.assigner == modelAssigner(op.Settings))
	t.emit("group.updated %s 0", g.name)
	g.put, g.assigner = true, modelAssigner(op.Settings)
	t.changed(g, func() { g.catalog = op.CatalogHash })
	return modelDone
}

func (t *model) deleteGroup(op *fsm.DeleteGroup) *modelResult {
	g := t.groups[op.Group]
	if g == nil {
		return refusal(fsm.CodeNotFound)
	}
	if len(g.members) > 0 {
		return refusal(fsm.CodeWrongState)
	}
	for _, l := range t.leases {
		if l.group == g.name {
			return refusal(fsm.CodeWrongState)
		}
	}
	t.emit("group.updated %s 0", g.name)
	delete(t.groups, g.name)
	return modelDone
}

func (t *model) joinGroup(op *fsm.JoinGroup) *modelResult {
	s, g := t.sessions[op.SessionId], t.groups[op.Group]
	switch {
	case s == nil:
		return refusal(fsm.CodeSessionExpired)
	case s.open.InstanceId == "":
		return refusal(fsm.CodeWrongState)
	case op.CatalogHash != "" && t.catalogs[op.CatalogHash] == nil, g == nil && op.Settings == nil && len(op.Runtimes) == 0:
		return refusal(fsm.CodeNotFound)
	}
	resets := op.Settings != nil && (g == nil || !g.put && g.assigner != modelAssigner(op.Settings))
	if g == nil {
		g = t.newGroup(op.Group)
	}
	former := g.members[op.SessionId]
	if former != nil && !resets && former.CatalogHash == op.CatalogHash && slices.Equal(former.Keys, op.Keys) && slices.Equal(former.Runtimes, op.Runtimes) &&
		former.All == op.All && former.Embedded == op.Embedded && former.Prepares == op.Prepares {
		return modelDone
	}
	t.raise(g, !resets && (former == nil ||
		former.CatalogHash != "" && op.CatalogHash != "" && former.Embedded == op.Embedded && former.Prepares == op.Prepares))
	if resets {
		g.assigner = modelAssigner(op.Settings)
	}
	t.emit("group.updated %s 0 %s", g.name, s.open.InstanceId)
	t.changed(g, func() { g.members[op.SessionId] = op })
	if former != nil {
		for _, l := range t.leasesOf(op.SessionId, g) {
			if !t.declares(op, l.workload()) {
				t.tell(l, g, fsm.ByGroup)
			}
		}
	}
	return modelDone
}

func (l *modelLease) workload() string { return strings.TrimPrefix(l.key, l.group+"/") }

func (t *model) leasesOf(session string, g *modelGroup) (out []*modelLease) {
	for _, key := range slices.Sorted(maps.Keys(t.leases)) {
		if l := t.leases[key]; l.session == session && l.group == g.name {
			out = append(out, l)
		}
	}
	return out
}

func (t *model) leaveGroup(op *fsm.LeaveGroup) *modelResult {
	s, g := t.sessions[op.SessionId], t.groups[op.Group]
	switch {
	case s == nil:
		return refusal(fsm.CodeSessionExpired)
	case g == nil:
		return refusal(fsm.CodeNotFound)
	case g.members[op.SessionId] == nil:
		return modelDone
	}
	t.takeOut(g, s)
	for _, l := range t.leasesOf(op.SessionId, g) {
		t.tell(l, g, fsm.ByGroup)
	}
	t.notComing(s, g.name)
	return modelDone
}

func (t *model) takeOut(g *modelGroup, s *modelSession) {
	delete(g.reports, s.open.SessionId)
	g.inputs++
	t.emit("group.updated %s 0 %s", g.name, s.open.InstanceId)
	t.changed(g, func() { delete(g.members, s.open.SessionId) })
}

// leaveAll removes an ended session from its groups.
func (t *model) leaveAll(s *modelSession) {
	for _, name := range slices.Sorted(maps.Keys(t.groups)) {
		if t.groups[name].members[s.open.SessionId] != nil {
			t.takeOut(t.groups[name], s)
		}
	}
	t.notComing(s, "")
}

func (t *model) notComing(s *modelSession, group string) {
	for _, key := range slices.Sorted(maps.Keys(t.leases)) {
		l := t.leases[key]
		if l.group != "" && (group == "" || l.group == group) && l.to == s.open.InstanceId && l.to != "" && t.sessions[l.session] != nil {
			t.withoutSuccessor(l)
		}
	}
}

func (t *model) withoutSuccessor(l *modelLease) {
	switch l.state {
	case "held":
		t.change(l, "held", "", "", "workload.kept")
	case "transferring":
		t.change(l, "transferring", l.by, "", "lease.transferring")
	default:
		l.to = ""
	}
}

// grantable returns why a member may not have a workload, CodeDone if it may.
func (t *model) grantable(g *modelGroup, workload string, s *modelSession) fsm.Code {
	m := g.members[s.open.SessionId]
	switch {
	case m == nil:
		return fsm.CodeWrongState
	case s.marks["drain"] != 0:
		return fsm.CodeDraining
	case s.marks["cordon"] != 0:
		return fsm.CodeWrongState
	case !t.wants(g, workload):
		return fsm.CodeNotFound
	case !t.declares(m, workload), g.note(workload).paused != 0, t.delays(fsm.WorkloadKey(g.name, workload)):
		return fsm.CodeWrongState
	}
	return fsm.CodeDone
}

// place assigns a workload to an instance if that is allowed.
func (t *model) place(g *modelGroup, workload string, s *modelSession, by string) (changed bool, code fsm.Code) {
	if c := t.grantable(g, workload, s); c != fsm.CodeDone {
		return false, c
	}
	if t.barred {
		return false, fsm.CodeWrongState
	}
	key, to := fsm.WorkloadKey(g.name, workload), s.open.InstanceId
	l := t.leases[key]
	if t.room(key, 0) != "" {
		t.grantTo(g, key, s, "workload.assigned")
		return true, fsm.CodeDone
	}
	if l == nil || l.group != g.name {
		return false, fsm.CodeLeaseHeld
	}
	if l.state == "revoked" {
		return false, fsm.CodeWrongState
	}
	if by == fsm.ByPlanner && l.to != "" && l.by != fsm.ByPlanner {
		if o := t.sessions[t.instance(l.to)]; o != nil && t.grantable(g, workload, o) == fsm.CodeDone {
			return false, fsm.CodeDone
		}
	}
	if l.session == s.open.SessionId && l.state == "held" {
		if l.to == "" {
			return false, fsm.CodeDone
		}
		t.withoutSuccessor(l)
		return true, fsm.CodeDone
	}
	if l.to == to {
		return false, fsm.CodeDone
	}
	if l.state == "held" && g.members[s.open.SessionId].Prepares {
		t.change(l, "held", by, to, "workload.preparing")
	} else {
		t.change(l, "transferring", by, to, "lease.transferring")
	}
	return true, fsm.CodeDone
}

func (t *model) grantTo(g *modelGroup, key string, s *modelSession, event string) {
	l := t.grant(key, &modelWaiter{session: s.open.SessionId, holder: fsm.GroupHolder(g.name)})
	l.group = g.name
	t.emit("%s %s %d %s", event, key, l.token, l.instance)
}

func (t *model) planGroup(op *fsm.PlanGroup) *modelResult {
	g := t.groups[op.Group]
	if g == nil {
		return refusal(fsm.CodeNotFound)
	}
	l := t.leases[fsm.PlannerKey(g.name)]
	if l == nil || l.token != op.PlannerToken || l.state != "held" && l.state != "transferring" {
		return refusal(fsm.CodeStaleToken)
	}
	planner, embedded := t.sessions[l.session], false
	for _, m := range g.members {
		embedded = embedded || m.Embedded
	}
	m := g.members[l.session]
	if embedded && (m == nil || !m.Embedded) || !embedded && (planner.open.NodeId == "" || len(g.members) == 0 || g.assigner == "custom") {
		return refusal(fsm.CodeWrongState)
	}
	valid := g.applied <= op.Inputs && op.Inputs <= g.inputs
	for i := op.Inputs + 1; i <= g.inputs; i++ {
		valid = valid && g.compatible[i]
	}
	if !valid {
		return refusal(fsm.CodeWrongState)
	}
	g.applied = op.Inputs
	a := &modelResult{}
	for _, as := range op.Assignments {
		if s := t.sessions[t.instance(op.Instances[as.Instance])]; s != nil {
			if changed, _ := t.place(g, as.Workload, s, fsm.ByPlanner); changed {
				a.total++
			}
		}
	}
	if a.total > 0 || !op.More && g.planned != op.Inputs {
		t.emit("group.planned %s 0 %s", g.name, l.instance)
	}
	if !op.More {
		g.planned = op.Inputs
	}
	return a
}

func (t *model) moveWorkload(op *fsm.MoveWorkload) *modelResult {
	g := t.groups[op.Group]
	if g == nil || !t.wants(g, op.Workload) || t.instance(op.ToInstance) == "" {
		return refusal(fsm.CodeNotFound)
	}
	s := t.sessions[t.instance(op.ToInstance)]
	if c := t.grantable(g, op.Workload, s); c != fsm.CodeDone {
		return refusal(c)
	}
	if pin := g.note(op.Workload).pin; pin != "" && pin != op.ToInstance && t.instance(pin) != "" {
		return refusal(fsm.CodeWrongState)
	}
	_, code := t.place(g, op.Workload, s, op.By)
	return refusal(code)
}

func (t *model) prepared(op *fsm.Prepared) *modelResult {
	s, g := t.sessions[op.SessionId], t.groups[op.Group]
	if s == nil {
		return refusal(fsm.CodeSessionExpired)
	}
	if g == nil {
		return refusal(fsm.CodeNotFound)
	}
	l := t.leases[fsm.WorkloadKey(op.Group, op.Workload)]
	switch {
	case l == nil || l.state == "barred":
		return refusal(fsm.CodeNotFound)
	case l.token != op.Token:
		return refusal(fsm.CodeStaleToken)
	case l.group != g.name || l.to == "" || l.to != s.open.InstanceId:
		return refusal(fsm.CodeWrongState)
	case l.state != "held":
		return modelDone
	case op.Ok:
		t.change(l, "transferring", l.by, l.to, "lease.transferring")
		return modelDone
	}
	t.failed(g, op.Workload, s.open.InstanceId)
	t.emit("workload.failed %s %d %s", l.key, l.token, s.open.InstanceId)
	t.withoutSuccessor(l)
	return modelDone
}

func (t *model) failed(g *modelGroup, workload, instance string) {
	if !t.keeps(g, workload) {
		return
	}
	n := g.note(workload)
	n.failed = instance
	n.failures++
}

// passOn grants the key of an ended group lease to its successor.
func (t *model) passOn(l *modelLease, reason string) bool {
	if l.group == "" {
		return false
	}
	g := t.groups[l.group]
	if t.keeps(g, l.workload()) {
		g.note(l.workload()).last = l.instance + "," + reason
	}
	s := t.sessions[t.instance(l.to)]
	if s == nil || t.barred || t.grantable(g, l.workload(), s) != fsm.CodeDone {
		return false
	}
	event := "workload.moved"
	if s.open.SessionId == l.session {
		event = "workload.assigned"
	}
	t.grantTo(g, l.key, s, event)
	return true
}

func (t *model) raise(g *modelGroup, compatible bool) {
	g.inputs++
	g.compatible[g.inputs] = compatible && t.version >= 14
}

func (t *model) raiseFor(s *modelSession) {
	for _, g := range t.groups {
		if g.members[s.open.SessionId] != nil {
			g.inputs++
		}
	}
}
