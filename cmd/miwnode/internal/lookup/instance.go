package lookup

import (
	"context"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// Instance resolves name, which is an instance ID, a node ID or a unique prefix of an
// instance ID.
func Instance(ctx context.Context, a *cli.App, c *admin.Client, name string) (wire.Instance, error) {
	if strings.TrimSpace(name) == "" { // an empty prefix would match every ID
		return wire.Instance{}, fsm.Errorf(fsm.CodeInvalidArgument, "the instance name is empty; see miwnode instances")
	}
	all, err := allInstances(ctx, a, c)
	if err != nil {
		return wire.Instance{}, err
	}
	var near []wire.Instance
	for _, i := range all {
		if i.InstanceID == name {
			return i, nil
		}
		if i.NodeID == name && !strings.HasPrefix(i.InstanceID, "http:") || strings.HasPrefix(i.InstanceID, name) {
			near = append(near, i)
		}
	}
	switch len(near) {
	case 1:
		return near[0], nil
	case 0:
		return wire.Instance{}, a.QualifyNotFound(ctx, c, fsm.Errorf(fsm.CodeNotFound, "no instance %q; see miwnode instances", name))
	}
	ids := cli.Collect(near, func(i wire.Instance) string { return i.InstanceID })
	slices.Sort(ids)
	return wire.Instance{}, fsm.Errorf(fsm.CodeInvalidArgument, "%q is ambiguous: it matches %s; use a longer prefix", name, strings.Join(ids, ", "))
}

func allInstances(ctx context.Context, a *cli.App, c *admin.Client) (all []wire.Instance, err error) {
	err = cli.EachPage(ctx, a, c, "/v1/instances", nil, func(page wire.Instances) string {
		all = append(all, page.Instances...)
		return page.Next
	})
	return all, err
}
