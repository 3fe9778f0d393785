package coord

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/miwnode/miwnode/fsm"
)

// Accepted reports whether the cluster has accepted the latest declaration of the group.
func (c *Coordinator) Accepted() bool { return c.accepted.Load() == c.declared.Load() }

// declaration is a validated Group in the form in which an instance joins with it. It is
// immutable.
type declaration struct {
	Group
	workloads map[string]*Workload // nil for the workers group, which is read from the replicated state
	catalog   string               // hash of the workloads
	parts     []*fsm.PutCatalog
}

// declare validates g. It reports the problems of g and errs in one error.
func declare(g Group, errs ...error) (*declaration, error) {
	d := &declaration{Group: g}
	d.Workloads, d.Runtimes = slices.Clone(g.Workloads), slices.Compact(slices.Sorted(slices.Values(g.Runtimes)))
	var catalogErr error
	if !d.isWorkers() {
		d.catalog, d.parts, catalogErr = fsm.NewCatalog(g.specs())
		d.workloads = make(map[string]*Workload, len(d.Workloads))
		for i := range d.Workloads {
			d.workloads[d.Workloads[i].Key] = &d.Workloads[i]
		}
		// Validate builds a catalog for each workload to list all errors, which is slow. If the
		// whole catalog is valid, so is each workload, and Validate only needs to see that there is one.
		if catalogErr == nil {
			g.Workloads = g.Workloads[:min(1, len(g.Workloads))]
		}
	}
	if err := cmp.Or(errors.Join(g.Validate(), errors.Join(errs...)), catalogErr); err != nil {
		return nil, &fsm.Error{Code: fsm.CodeInvalidArgument, Message: fmt.Sprintf("group %q: %v", g.Name, err)}
	}
	return d, nil
}

func (d *declaration) isWorkers() bool { return len(d.Runtimes) > 0 }

// excess returns the keys of d for which the group has no room. The limit applies to all members
// together, and the cluster refuses a declaration as a whole. So if these keys were not left out, the
// members could not withdraw those that occupy the room.
func (d *declaration) excess(v *fsm.View) (keys []string) {
	g, ok := v.Group(d.Name)
	if !ok {
		return nil
	}
	room := fsm.MaxWorkloads - g.WantedCount()
	if len(d.Workloads) <= room {
		return nil
	}
	for _, w := range d.Workloads {
		if _, wanted := g.Wanted(w.Key); wanted {
			continue
		}
		if room--; room < 0 {
			keys = append(keys, w.Key)
		}
	}
	return keys
}

// without returns the catalog of d without the given keys, which must be in the order of d.Workloads.
func (d *declaration) without(keys []string) (catalog string, parts []*fsm.PutCatalog) {
	if len(keys) == 0 {
		return d.catalog, d.parts
	}
	var specs []fsm.Spec
	for _, w := range d.Workloads {
		if len(keys) > 0 && keys[0] == w.Key {
			keys = keys[1:]
		} else {
			specs = append(specs, w.spec())
		}
	}
	catalog, parts, _ = fsm.NewCatalog(specs) // a part of a valid catalog is valid
	return catalog, parts
}

// patchFor returns the difference between the catalog that an instance has joined a group with and
// that of parts, or nil if the parts must be sent.
func patchFor(v *fsm.View, group, instanceID string, parts []*fsm.PutCatalog) *fsm.PatchCatalog {
	g, ok := v.Group(group)
	if !ok {
		return nil
	}
	if m, ok := g.Member(instanceID); ok {
		if base, ok := v.Catalog(m.CatalogHash); ok {
			return base.Patch(parts)
		}
	}
	return nil
}

// Update replaces the Group that this instance declares, whether or not Run is in progress.
// The instance stays a member, and the runs of workloads that it still declares continue under
// their leases. Added workloads become eligible to run here. The runs of removed workloads are
// asked to finish and have up to the drain timeout to do so, whatever g.Rebalance is. As when
// an instance joins, g sets the group's settings unless they were put through the API.
//
// Update does not wait for the cluster: Run declares g in the background, and retries until it
// is accepted. If the group is full, added workloads wait until all members have withdrawn the removed
// ones. If g is invalid or has another name, Update changes nothing and returns an error that matches
// fsm.ErrInvalidArgument.
func (c *Coordinator) Update(g Group) error {
	var renamed error
	if g.Name != c.name {
		renamed = fmt.Errorf("the Coordinator belongs to the group %q: create another one", c.name)
	}
	d, err := declare(g, renamed)
	if err != nil {
		return err
	}
	c.declared.Store(d)
	c.updated.Send()
	return nil
}

// UpdateFrom is like [Coordinator.Update] with the Group of another Coordinator, which need not be
// validated again.
func (c *Coordinator) UpdateFrom(other *Coordinator) error {
	d := other.declared.Load()
	if d.Name != c.name {
		return c.Update(d.Group) // refuses it
	}
	c.declared.Store(d)
	c.updated.Send()
	return nil
}
