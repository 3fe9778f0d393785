package main

import (
	"cmp"
	"context"
	"net/url"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

// workloadRef identifies the workload that an argument resolves to.
type workloadRef struct {
	group string // "" for a singleton
	key   string
	// name replaces the key in messages, if the user has called a worker by its name.
	name string
	// idle is the state of a worker that is not started, and so not listed by its group.
	// It is "" otherwise.
	idle string
	// other is set for a key that is not known as a workload or a singleton.
	other bool
}

func (r workloadRef) String() string {
	if r.group == "" {
		return r.key
	}
	return r.group + "/" + cmp.Or(r.name, r.key)
}

// path returns the API path of an operation on the singleton, or on the workload's group.
func (r workloadRef) path(call string) string {
	if r.group == "" {
		return "/v1/singletons/" + call
	}
	return "/v1/groups/" + url.PathEscape(r.group) + "/" + call
}

const workloadArg = "WORKLOAD (GROUP/WORKLOAD, a workload key that only one group has, a schedule or a worker)"

// workload resolves name. It tries GROUP/WORKLOAD first, because that is never ambiguous,
// then a key that only one group has, and last a worker in any state, as NAME or
// workers/NAME.
func (a *app) workload(ctx context.Context, c *admin.Client, name string) (workloadRef, error) {
	if group, key, full := strings.Cut(name, "/"); full {
		found, err := a.workloadsOf(ctx, c, key)
		if err != nil {
			return workloadRef{}, err
		}
		for _, r := range found {
			if r.group == group {
				return r, nil
			}
		}
	}
	found, err := a.workloadsOf(ctx, c, name)
	if err != nil {
		return workloadRef{}, err
	}
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return a.workerAsWorkload(ctx, c, name)
	}
	names := collect(found, workloadRef.String)
	return workloadRef{}, fsm.Errorf(fsm.CodeInvalidArgument, "%q is in %d groups; use one of %s", name, len(names), strings.Join(names, ", "))
}

func (a *app) workerAsWorkload(ctx context.Context, c *admin.Client, name string) (workloadRef, error) {
	none := fsm.Errorf(fsm.CodeNotFound, "no workload or worker is named %q; see miwnode groups GROUP, miwnode schedules and miwnode workers, or miwnode leases for a singleton", name)
	name = strings.TrimPrefix(name, fsm.WorkersGroup+"/")
	w, err := a.workerOr(ctx, c, name, none)
	if code := fsm.CodeOf(err); code == fsm.CodeNotFound || code == fsm.CodeNoQuorum { // see qualifyNotFound
		err = unknownWorkload{err}
	}
	if err != nil {
		return workloadRef{}, err
	}
	r := workloadRef{group: fsm.WorkersGroup, key: w.WorkerID}
	if name == w.Name {
		r.name = name
	}
	if w.State != "running" && !w.KeepsRunning {
		r.idle = w.State
	}
	return r, nil
}

// workloadsOf returns the workloads with the given key in all groups.
func (a *app) workloadsOf(ctx context.Context, c *admin.Client, key string) ([]workloadRef, error) {
	if key == "" {
		return nil, nil
	}
	groups, err := a.allGroups(ctx, c, url.Values{"workload": {key}})
	if err != nil {
		return nil, err
	}
	var found []workloadRef
	for _, g := range groups {
		for _, w := range g.Workloads {
			found = append(found, workloadRef{group: g.Name, key: w.Key})
		}
	}
	return found, nil
}

func (a *app) allGroups(ctx context.Context, c *admin.Client, query url.Values) (all []wire.Group, err error) {
	err = eachPage(ctx, a, c, "/v1/groups", query, func(page wire.Groups) string {
		all = append(all, page.Groups...)
		return page.Next
	})
	return all, err
}
