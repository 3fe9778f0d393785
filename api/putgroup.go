package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/internal/wire"
)

const (
	// maxProblems is the most validation problems that one error lists.
	maxProblems = 20
	// putTries is how often a catalog is written if newer catalogs evict it before the group
	// refers to it.
	putTries = 3
)

// putGroup sets a group's workloads and settings. It first writes the workloads as a catalog
// in several parts. One final command then points the group at the catalog, which makes the
// change atomic.
func (c *call) putGroup(req wire.PutGroupRequest) (any, int, error) {
	op := &fsm.PutGroup{
		Group: c.r.PathValue("name"), By: req.By,
		Settings: &fsm.GroupSettings{Assigner: req.Assigner, Rebalance: cmp.Or(req.Rebalance, fsm.RebalanceGraceful), MaxMoves: req.MaxMoves},
	}
	if err := c.checkGroupOwner(op.Group); err != nil {
		return nil, 0, err
	}
	specs, err := c.checkGroup(op, req.Workloads)
	if err != nil {
		return nil, 0, err
	}
	var puts []*fsm.PutCatalog
	if len(specs) > 0 {
		if op.CatalogHash, puts, err = fsm.NewCatalog(specs); err != nil {
			return nil, 0, err
		}
	}
	res, err := c.putCatalogAndGroup(op, puts)
	if err != nil {
		return nil, 0, err
	}
	return wire.GroupPut{Revision: res.GetRevision(), Workloads: len(specs), CatalogHash: op.CatalogHash}, http.StatusOK, nil
}

// putCatalogAndGroup writes the catalog, unless the group already has it, and then the group.
func (c *call) putCatalogAndGroup(op *fsm.PutGroup, puts []*fsm.PutCatalog) (*fsm.Result, error) {
	opts, err := c.idempotency()
	if err != nil {
		return nil, err
	}
	ctx, cancel := c.detachedContext()
	defer cancel()
	g, known := c.node.View().Group(op.Group)
	has := known && g.CatalogHash == op.CatalogHash
	for range putTries {
		if !has {
			if err := c.putCatalog(ctx, puts); err != nil {
				return nil, err
			}
		}
		has = false
		var res *fsm.Result
		if res, err = c.commit(ctx, op, opts...); fsm.CodeOf(err) != fsm.CodeNotFound {
			return res, err
		}
		if len(opts) > 0 {
			break // a retry with the same Idempotency-Key would return the same result
		}
	}
	return nil, fsm.Errorf(fsm.CodeOverloaded, "too many groups are being updated at once, and the workloads of this one were dropped; retry with another Idempotency-Key")
}

func (c *call) putCatalog(ctx context.Context, puts []*fsm.PutCatalog) error {
	for _, p := range puts {
		if _, err := c.commit(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

// checkGroup validates a group and reports all problems in one error.
func (c *call) checkGroup(op *fsm.PutGroup, workloads []wire.WorkloadRequest) ([]fsm.Spec, error) {
	problems := settingProblems(op)
	if op.Settings.Assigner == fsm.AssignCustom {
		isCustom := func(v *fsm.View) bool {
			g, known := v.Group(op.Group)
			return known && g.Settings.Assigner == fsm.AssignCustom
		}
		view, err := c.readForWrite(isCustom)
		if err != nil {
			return nil, err
		}
		if !isCustom(view) {
			problems = append(problems, "assigner is custom: only the Go program that implements a custom assigner can set it")
		}
	}
	if workloads == nil {
		problems = append(problems, "workloads is missing: use an empty list if the members declare the workloads")
	}
	specs := make([]fsm.Spec, len(workloads))
	first := make(map[string]int, len(workloads))
	for i, w := range workloads {
		name := fmt.Sprintf("workloads[%d]: ", i)
		specs[i] = specOf(w)
		if w.Weight != nil && *w.Weight == 0 { // an absent weight means 1, but an explicit 0 is an error
			problems = append(problems, fmt.Sprintf("%sworkload %.512s: weight is 0, must be above 0 and finite", name, w.Key))
		}
		if _, _, err := fsm.NewCatalog(specs[i : i+1]); err != nil {
			problems = append(problems, name+errdetail.Message(err))
		}
		if before, twice := first[w.Key]; twice {
			problems = append(problems, fmt.Sprintf("%skey %.512q duplicates workloads[%d]", name, w.Key, before))
		} else {
			first[w.Key] = i
		}
	}
	return specs, validationError(problems)
}

func specOf(w wire.WorkloadRequest) fsm.Spec {
	spec := fsm.Spec{Key: w.Key, DisplayName: w.DisplayName}
	if w.Weight != nil {
		spec.Weight = *w.Weight
	}
	for _, k := range slices.Sorted(maps.Keys(w.Labels)) {
		spec.Labels = append(spec.Labels, fsm.Label{Key: k, Value: w.Labels[k]})
	}
	return spec
}

// settingProblems checks each field of op separately, so that one problem does not hide
// another.
func settingProblems(op *fsm.PutGroup) (problems []string) {
	s := op.Settings
	for _, part := range []*fsm.PutGroup{
		{Group: op.Group},
		{Settings: &fsm.GroupSettings{Assigner: s.Assigner}},
		{Settings: &fsm.GroupSettings{Rebalance: s.Rebalance}},
		{Settings: &fsm.GroupSettings{MaxMoves: s.MaxMoves}},
		{By: op.By},
	} {
		part.Group = cmp.Or(part.Group, "any")
		if err := fsm.Check(part, fsm.Version); err != nil {
			problems = append(problems, fmt.Sprintf("%.1024s", errdetail.Message(err)))
		}
	}
	return problems
}

// validationError combines problems into one error, or returns nil if there are none. The
// message and the detail list the first maxProblems of them.
func validationError(problems []string) error {
	if len(problems) == 0 {
		return nil
	}
	more := ""
	if n := len(problems); n > maxProblems {
		problems, more = problems[:maxProblems], fmt.Sprintf("; and %d more", n-maxProblems)
	}
	return &fsm.Error{Code: fsm.CodeInvalidArgument, Message: strings.Join(problems, "; ") + more, Detail: map[string][]string{"faults": problems}}
}
