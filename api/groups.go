package api

import (
	"net/http"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/groupload"
	"github.com/miwnode/miwnode/internal/wire"
)

// pageWorkloads is the most workloads in a page of groups, not counting those of its last
// group.
const pageWorkloads = 10000

// groups lists groups with all their workloads. With ?workload=, it lists only the groups that
// want that workload and omits their other workloads.
func (c *call) groups() (any, int, error) {
	workload, one := c.query["workload"]
	view, age, err := c.read()
	if err != nil {
		return nil, 0, err
	}
	resp := wire.Groups{Revision: view.Revision(), Age: age, Groups: []wire.Group{}}
	shown, size := 0, pageSize(0)
	for g := range view.Groups() {
		if g.Name <= c.query["after"] && c.query["after"] != "" {
			continue
		}
		if one {
			if _, wanted := g.Wanted(workload); !wanted {
				continue
			}
		}
		if n := len(resp.Groups); n == c.limit || shown > pageWorkloads || size.full() {
			resp.Next = resp.Groups[n-1].Name
			break
		}
		page := workloadPage{limit: fsm.MaxWorkloads}
		if one {
			page.only = workload
		}
		group := groupOf(view, g, page)
		shown += len(group.Workloads)
		resp.Groups = appendEntry(resp.Groups, group, &size)
	}
	return resp, http.StatusOK, nil
}

// group returns one group with a page of its workloads.
func (c *call) group() (any, int, error) {
	view, age, err := c.read()
	if err != nil {
		return nil, 0, err
	}
	g, err := findGroup(view, c.r.PathValue("name"))
	if err != nil {
		return nil, 0, err
	}
	resp := groupOf(view, g, workloadPage{limit: c.limit, after: c.query["after"]})
	resp.Revision, resp.Age = view.Revision(), age
	return resp, http.StatusOK, nil
}

func findGroup(view *fsm.View, name string) (*fsm.Group, error) {
	if g, ok := view.Group(name); ok {
		return g, nil
	}
	return nil, fsm.Errorf(fsm.CodeNotFound, "there is no group %q", name)
}

// workloadPage selects the workloads of a group to return.
type workloadPage struct {
	after string
	only  string // "" = all
	limit int
}

// groupOf converts a group. The counts cover all workloads, and the list only those in page.
func groupOf(view *fsm.View, g *fsm.Group, page workloadPage) wire.Group {
	group := wire.Group{
		Name: g.Name, Assigner: g.Settings.Assigner, Rebalance: g.Settings.Rebalance, MaxMoves: g.Settings.MaxMoves,
		By: g.By, UpdatedAt: timestamp(g.UpdatedAt), Inputs: g.Inputs, PlannedInputs: g.PlannedInputs, PlannedAt: timestamp(g.PlannedAt),
		Counts: map[string]int{}, Members: []wire.GroupMember{}, Workloads: []wire.GroupWorkload{}, Pins: []wire.Pin{},
	}
	if page.only == "" {
		group.Workloads = make([]wire.GroupWorkload, 0, min(page.limit, g.WantedCount()))
	}
	if l, ok := view.Lease(fsm.PlannerKey(g.Name)); ok && l.State != fsm.Barred {
		group.Planner = l.Who.InstanceID
	}
	has := map[string]int{}
	for w := range g.Workloads("") {
		group.Counts[w.Status.String()]++
		if w.Pin != nil {
			group.Pins = append(group.Pins, *pinOf(w.Key, w.Pin))
		}
		if owned(&w) {
			has[w.Lease.Who.InstanceID]++
		}
		switch {
		case w.Key <= page.after && page.after != "" || page.only != "" && page.only != w.Key:
		case len(group.Workloads) < page.limit:
			group.Workloads = append(group.Workloads, workloadOf(&w))
		case group.Next == "":
			group.Next = group.Workloads[page.limit-1].Key
		}
	}
	loads := groupload.Current(g)
	for m, s := range g.Members() {
		member := groupMemberOf(m, s, has[s.InstanceID])
		if loads != nil {
			member.Load = new(loads[s.InstanceID])
		}
		group.Members = append(group.Members, member)
	}
	return group
}

// owned reports whether the workload has an owner. A barred lease has none.
func owned(w *fsm.Workload) bool { return w.Lease != nil && w.Lease.State != fsm.Barred }

func workloadOf(w *fsm.Workload) wire.GroupWorkload {
	out := wire.GroupWorkload{
		Key: w.Key, DisplayName: w.DisplayName, Weight: w.Weight, Load: loadOf(w.Load), Status: w.Status.String(),
		Pin: pinOf(w.Key, w.Pin), Pause: markOf(w.Pause),
	}
	if len(w.Labels) > 0 {
		out.Labels = labelsOf(w.Labels)
	}
	if owned(w) {
		l := w.Lease
		out.Owner, out.NodeID, out.Name = l.Who.InstanceID, l.Who.NodeID, l.Who.Name
		out.Token, out.Since, out.Stuck = l.Token, timestamp(l.AcquiredAt), stuckOf(l.Stuck)
		out.Successor, out.Preparing, out.By, out.Reason = w.Successor(), w.Preparing(), l.Note.By, l.Note.Reason
	}
	if f := w.Failure; f != nil {
		out.Failure = &wire.Failure{InstanceID: f.InstanceID, Count: f.Count, Error: f.Error, At: timestamp(f.At)}
	}
	if o := w.Last; o != nil {
		out.LastOwner = &wire.LastOwner{InstanceID: o.InstanceID, NodeID: o.NodeID, Name: o.Name, EndedAt: timestamp(o.At), EndReason: o.Reason.String()}
	}
	return out
}

func loadOf(l fsm.Load) *float64 {
	if !l.Measured {
		return nil
	}
	return new(l.Rate)
}

func groupMemberOf(m *fsm.Member, s *fsm.Session, has int) wire.GroupMember {
	declares := "keys"
	switch {
	case m.All:
		declares = "all"
	case m.CatalogHash != "":
		declares = "catalog"
	case len(m.Runtimes) > 0:
		declares = "runtimes"
	}
	return wire.GroupMember{
		InstanceID: s.InstanceID, NodeID: s.NodeID, Name: s.Name, Zone: s.Zone,
		Declares: declares, Runtimes: m.Runtimes, Capacity: m.Capacity, Embedded: m.Embedded,
		Draining: s.Draining(), Cordoned: s.Cordoned(), JoinedAt: timestamp(m.JoinedAt), Workloads: has,
	}
}

func pinOf(workload string, p *fsm.Pin) *wire.Pin {
	if p == nil {
		return nil
	}
	return &wire.Pin{
		Workload: workload, InstanceID: p.InstanceID, NodeID: p.NodeID,
		Reason: p.Reason, By: p.By, At: timestamp(p.At), ExpiresIn: wire.Duration(p.ExpiresIn),
	}
}

func stuckOf(s *fsm.Stuck) *wire.Stuck {
	if s == nil {
		return nil
	}
	return &wire.Stuck{At: timestamp(s.At), Detail: s.Detail}
}
