package api

import (
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/groupload"
	"github.com/miwnode/miwnode/internal/wire"
)

// why explains the placement of a workload.
func (c *call) why() (any, int, error) {
	name, workload := c.r.PathValue("name"), c.query["workload"]
	if workload == "" {
		return nil, 0, invalid("workload is missing: name a workload of the group")
	}
	view, age, err := c.readInTurn(c.share.planning)
	if err != nil {
		return nil, 0, err
	}
	key := fsm.WorkloadKey(name, workload)
	if w, exists := view.Worker(workload); exists && name == fsm.WorkersGroup && !w.Wanted() {
		resp := whyIdle(view, w)
		resp.Age, resp.Because = age, append(resp.Because, attentionReasons(c.attention(view), key)...)
		return c.redactWhy(view, resp), http.StatusOK, nil
	}
	e, err := coord.Why(view, name, workload, c.h.assigners[name])
	if err != nil {
		return nil, 0, assignerError(err)
	}
	resp := wire.Why{
		Revision: view.Revision(), Age: age, Group: e.Group, Workload: e.Workload, Status: e.Status.String(),
		Owner: e.Owner, Successor: e.Successor, Because: append([]string{}, e.Because...), Instances: []wire.Judgement{},
	}
	for _, j := range e.Instances {
		resp.Instances = append(resp.Instances, wire.Judgement(j))
	}
	// A worker restarts under its grant, so the group does not know of those failures.
	if w, err := worker.NewRecordClient(readOnlyView{view}).Get(workload); err == nil && name == fsm.WorkersGroup && w.Failing != nil && w.Token != 0 {
		resp.Because = slices.Insert(resp.Because, 0, fmt.Sprintf("its runs are failing, %d in a row; see miwnode worker logs", w.Failing.Count))
	}
	if e.Owner != "" { // otherwise the list only repeats this explanation, or refers to it
		resp.Because = append(resp.Because, attentionReasons(c.attention(view), key)...)
	}
	return c.redactWhy(view, resp), http.StatusOK, nil
}

// whyIdle explains a worker that should not run and is therefore not in the workers group.
func whyIdle(view *fsm.View, w *fsm.Worker) wire.Why {
	resp := wire.Why{
		Revision: view.Revision(), Group: fsm.WorkersGroup, Workload: w.ID, Status: fsm.StatusInactive.String(), Instances: []wire.Judgement{},
		Because: []string{fmt.Sprintf("the worker %s is %s: only a worker that is loaded and started is assigned to a node", w.Name, w.State)},
	}
	if e := w.Error; e != nil {
		resp.Because = append(resp.Because, fmt.Sprintf("its last error is %s: %s", e.Type, e.Message))
	}
	if l, ok := view.Lease(fsm.WorkerKey(w.ID)); ok && l.Group == fsm.WorkersGroup && l.State != fsm.Barred {
		resp.Status, resp.Owner = fsm.StatusTransferring.String(), l.Who.InstanceID
		resp.Because = append(resp.Because, "its run has been asked to stop")
	}
	return resp
}

// plan returns the moves that a change of members would cause. It changes nothing.
func (c *call) plan(req wire.PlanRequest) (any, int, error) {
	if slices.Contains(req.Without, "") {
		return nil, 0, invalid("without has an empty name: name instances")
	}
	name := c.r.PathValue("name")
	view, age, err := c.readInTurn(c.share.planning)
	if err != nil {
		return nil, 0, err
	}
	g, err := findGroup(view, name)
	if err != nil {
		return nil, 0, err
	}
	moves, err := coord.WhatIf(view, name, coord.Change{Without: req.Without, Add: req.Add}, c.h.assigners[name])
	if err != nil {
		return nil, 0, assignerError(err)
	}
	resp := wire.Plan{Revision: view.Revision(), Age: age, Inputs: g.Inputs, Moves: []wire.PlannedMove{}}
	for _, m := range moves {
		w, _ := g.Workload(m.Workload)
		resp.Moves = append(resp.Moves, wire.PlannedMove{Workload: m.Workload, From: m.From, To: m.To, Because: m.Because, Later: m.Later, Load: loadOf(w.Load)})
	}
	resp.Loads = plannedLoads(g, moves, req.Add)
	return resp, http.StatusOK, nil
}

// plannedLoads returns the loads of the members and of the added instances, or nil if the group has none.
func plannedLoads(g *fsm.Group, moves []coord.PlannedMove, added int) (loads []wire.PlannedLoad) {
	before := groupload.Current(g)
	if before == nil {
		return nil
	}
	owners := make(map[string]string, len(moves))
	for _, m := range moves {
		owners[m.Workload] = m.To
	}
	after := groupload.After(g, owners)
	add := func(id string) {
		loads = append(loads, wire.PlannedLoad{InstanceID: id, Before: before[id], After: after[id]})
	}
	for _, s := range g.Members() {
		add(s.InstanceID)
	}
	for i := range added {
		add(fmt.Sprintf("new-%d", i+1))
	}
	return loads
}

// assignerError converts the failure of a custom assigner to a wrong_state error.
func assignerError(err error) error {
	if e := (*placement.AssignError)(nil); errors.As(err, &e) {
		return fsm.Errorf(fsm.CodeWrongState, "the group cannot be planned: %v", err)
	}
	return err
}
