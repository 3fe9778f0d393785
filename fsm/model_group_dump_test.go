package fsm_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/miwnode/miwnode/fsm"
)

// modelWorkload is how both sides describe a workload.
type modelWorkload struct {
	group, key, status, pin, failed, last string
	pinned, paused                        uint64
	failures                              int
	load                                  fsm.Load
}

func (t *model) dumpGroups() (out []string) {
	if c := t.search; c != nil && len(c.suspects) > 0 {
		out = append(out, fmt.Sprintf("search %d %s %s %t", c.deaths, c.node, c.culprit, c.waits))
	}
	for _, name := range slices.Sorted(maps.Keys(t.groups)) {
		g := t.groups[name]
		out = append(out, fmt.Sprintf("group %s %s put=%v inputs=%d planned=%d wanted=%v", name, g.assigner, g.put, g.inputs, g.planned, t.wanted(g)))
		members := slices.SortedFunc(maps.Keys(g.members), func(a, b string) int { return cmp.Compare(t.sessions[a].order, t.sessions[b].order) })
		out = append(out, fmt.Sprintf("members %v", members))
		for _, w := range t.wanted(g) {
			n, l := g.note(w), t.leases[fsm.WorkloadKey(name, w)]
			row := modelWorkload{name, w, "inactive", n.pin, n.failed, n.last, n.pinned, n.paused, n.failures, n.load}
			switch {
			case l == nil && n.paused != 0:
				row.status = "paused"
			case l == nil && n.failures > 0:
				row.status = "failed"
			case l == nil || l.state == "barred":
			case l.stuck:
				row.status = "stuck"
			case l.state == "held":
				row.status = "active"
			default:
				row.status = "transferring"
			}
			out = append(out, fmt.Sprintf("%+v", row))
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t.jobs)) {
		j := t.jobs[key]
		out = append(out, fmt.Sprintf("job %s %d %s %v", key, j.total, j.owner, j.runs))
	}
	return out
}

func dumpGroups(v *fsm.View) (out []string) {
	if c := v.CrashSearch(); c != nil {
		out = append(out, fmt.Sprintf("search %d %s %s %t", c.Deaths, c.NodeID, c.Culprit, c.Waits()))
	}
	for g := range v.Groups() {
		wanted, members := []string(nil), []string(nil)
		for w := range g.Workloads("") {
			wanted = append(wanted, w.Key)
		}
		for m := range g.Members() {
			members = append(members, m.SessionID)
		}
		out = append(out, fmt.Sprintf("group %s %s put=%v inputs=%d planned=%d wanted=%v", g.Name, g.Settings.Assigner, g.Put, g.Inputs, g.PlannedInputs, wanted))
		out = append(out, fmt.Sprintf("members %v", members))
		for w := range g.Workloads("") {
			row := modelWorkload{group: g.Name, key: w.Key, status: w.Status.String(), load: w.Load}
			if w.Pin != nil {
				row.pin, row.pinned = w.Pin.InstanceID, w.Pin.Revision
			}
			if w.Pause != nil {
				row.paused = w.Pause.Revision
			}
			if w.Failure != nil {
				row.failed, row.failures = w.Failure.InstanceID, w.Failure.Count
			}
			if w.Last != nil {
				row.last = w.Last.InstanceID + "," + w.Last.Reason.String()
			}
			out = append(out, fmt.Sprintf("%+v", row))
		}
	}
	for j := range v.Jobs("", "") {
		var runs []modelRun
		for r := range j.Recent() {
			runs = append(runs, modelRun{r.Token, r.Who.InstanceID, r.Outcome, r.Failure.GetCount()})
		}
		out = append(out, fmt.Sprintf("job %s %d %s %v", j.Key, j.Total, j.Owner.InstanceID, runs))
	}
	return out
}
