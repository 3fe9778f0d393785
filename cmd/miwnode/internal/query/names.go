package query

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strings"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// names maps the instance IDs of a group to display names. A member is shown by its HTTP
// session name or its node ID, if that is unique in the group. A former member is shown by
// its node ID and its short instance ID.
type names struct {
	of   map[string]string
	text *strings.Replacer
}

func namesOf(g wire.Group) names {
	n := names{of: map[string]string{}}
	often := map[string]int{}
	for _, m := range g.Members {
		name := describe.Instance(wire.Instance{InstanceID: m.InstanceID, NodeID: m.NodeID, Name: m.Name})
		n.of[m.InstanceID] = name
		often[name]++
	}
	var pairs []string
	for instance, name := range n.of {
		if often[name] > 1 {
			n.of[instance] = instance
			continue
		}
		pairs = append(pairs, instance, name)
	}
	gone := func(instance, node string) {
		if n.of[instance] == "" && instance != "" && !strings.HasPrefix(instance, "http:") {
			n.of[instance] = fmt.Sprintf("%s (%s)", node, cli.ShortID(instance))
			pairs = append(pairs, instance, n.of[instance])
		}
	}
	for _, p := range g.Pins {
		gone(p.InstanceID, p.NodeID)
	}
	for _, w := range g.Workloads {
		if last := w.LastOwner; last != nil {
			gone(last.InstanceID, last.NodeID)
		}
	}
	n.text = strings.NewReplacer(pairs...)
	return n
}

// name returns the display name of an instance, or its ID if it has none.
func (n names) name(instance string) string { return cmp.Or(n.of[instance], instance) }

// replaceIn replaces the instance IDs in sentence with display names.
func (n names) replaceIn(sentence string) string { return n.text.Replace(sentence) }

// namesIn fetches a group and returns the display names of its members.
func namesIn(ctx context.Context, a *cli.App, c *admin.Client, group string) (names, error) {
	var g wire.Group
	_, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/groups/" + url.PathEscape(group)}, &g)
	return namesOf(g), err
}
