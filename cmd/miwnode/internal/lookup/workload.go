// Package lookup resolves and completes the arguments that name an instance, a workload, a
// schedule or a worker.
package lookup

import (
	"cmp"
	"context"
	"net/url"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/shared/target"
	"github.com/miwnode/miwnode/internal/wire"
)

// WorkloadRef identifies the workload that an argument resolves to.
type WorkloadRef struct {
	Group string // "" for a singleton
	Key   string
	// name replaces the key in messages, if the user has called a worker by its name.
	name string
	// Idle is the state of a worker that is not started, and so not listed by its group.
	// It is "" otherwise.
	Idle string
	// Other is set for a key that is not known as a workload or a singleton.
	Other bool
}

func (r WorkloadRef) String() string {
	if r.Group == "" {
		return r.Key
	}
	return r.Group + "/" + cmp.Or(r.name, r.Key)
}

// Path returns the API path of an operation on the singleton, or on the workload's group.
func (r WorkloadRef) Path(call string) string {
	if r.Group == "" {
		return "/v1/singletons/" + call
	}
	return "/v1/groups/" + url.PathEscape(r.Group) + "/" + call
}

// WorkloadArg describes the argument of Workload in a usage error.
const WorkloadArg = "WORKLOAD (GROUP/WORKLOAD, a workload key that only one group has, a schedule or a worker)"

// Workload resolves name like target.Workload, or else as a worker in any state, given as NAME or
// workers/NAME.
func Workload(ctx context.Context, a *cli.App, c *admin.Client, name string) (WorkloadRef, error) {
	r, err := target.Workload(name, func(key string) ([]string, error) { return groupsWith(ctx, a, c, key) })
	if err != nil || r.Group != "" {
		return WorkloadRef{Group: r.Group, Key: r.Key}, err
	}
	return workerAsWorkload(ctx, a, c, name)
}

func workerAsWorkload(ctx context.Context, a *cli.App, c *admin.Client, name string) (WorkloadRef, error) {
	none := fsm.Errorf(fsm.CodeNotFound, "no workload or worker is named %q; see miwnode groups GROUP, miwnode schedules and miwnode workers, or miwnode leases for a singleton", name)
	name = strings.TrimPrefix(name, fsm.WorkersGroup+"/")
	w, err := workerOr(ctx, a, c, name, none)
	if code := fsm.CodeOf(err); code == fsm.CodeNotFound || code == fsm.CodeNoQuorum { // see QualifyNotFound
		err = unknownWorkload{err}
	}
	if err != nil {
		return WorkloadRef{}, err
	}
	r := WorkloadRef{Group: fsm.WorkersGroup, Key: w.WorkerID}
	if name == w.Name {
		r.name = name
	}
	if w.State != "running" && !w.KeepsRunning {
		r.Idle = w.State
	}
	return r, nil
}

// groupsWith returns the groups that have a workload with the given key.
func groupsWith(ctx context.Context, a *cli.App, c *admin.Client, key string) ([]string, error) {
	if key == "" {
		return nil, nil
	}
	groups, err := allGroups(ctx, a, c, url.Values{"workload": {key}})
	return cli.Collect(groups, func(g wire.Group) string { return g.Name }), err
}

func allGroups(ctx context.Context, a *cli.App, c *admin.Client, query url.Values) (all []wire.Group, err error) {
	err = cli.EachPage(ctx, a, c, "/v1/groups", query, func(page wire.Groups) string {
		all = append(all, page.Groups...)
		return page.Next
	})
	return all, err
}

// SchedulePath returns the API path of a schedule. Like the commands for workloads, it also
// accepts the key schedules/NAME.
func SchedulePath(ctx context.Context, a *cli.App, c *admin.Client, name string) string {
	path := func(name string) string { return "/v1/schedules/" + url.PathEscape(name) }
	return path(target.Schedule(name, func(name string) bool {
		_, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: path(name)}, nil)
		return fsm.CodeOf(err) != fsm.CodeNotFound
	}))
}
