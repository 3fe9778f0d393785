// Package operate has the commands that change a running cluster, such as drain, move, revoke and
// leave.
package operate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/config/duration"
	"github.com/miwnode/miwnode/internal/wire"
)

func DrainCommand(a *cli.App) *cobra.Command {
	var wait cli.WaitFlag
	m := markCommand{
		verb: "drain", short: "Hand over all work of an instance", expires: true,
		long: `Drain an instance: it finishes its current runs, accepts no new work and hands over
its leases.

A drain covers the leases of the instance's own session: runners, groups and
singletons. It does not affect leases that clients (exec, HTTP) acquired through the
same node.

With --wait, the report shows for each key its new owner, how long the work was not
running (DOWNTIME) and how long the key had no holder (LEASE GAP); see miwnode history
--help. It waits up to 3s for the new runs to start.`,
		example: `  miwnode drain node-1 --reason deploy
  miwnode drain node-1 --wait        # wait, then report the new owners and the downtime
  miwnode drain node-1 --wait=2m -o json`,
		watch: func() bool { return wait.Text != "" },
		flags: func(cmd *cobra.Command) {
			wait.Declare(cmd, "wait until the instance holds no leases and report where they moved; --wait=2m sets a timeout")
			a.OutputFlag(cmd, "output format of the report of --wait: json")
		},
	}
	m.after = func(ctx context.Context, c *admin.Client, i wire.Instance, name string, before *holdings) error {
		if before == nil {
			h, err := holdingsOf(ctx, a, c, i)
			if err != nil {
				return err
			}
			return a.PrintLine("%s: draining, %s to hand over (see miwnode instances for progress)%s", name, cli.Count(uint64(i.Leases), "lease"), h.clientLeaseNote())
		}
		watch, cancel := wait.Limit(ctx)
		defer cancel()
		d, took, err := watchDrain(watch, a, c, i, before)
		if err != nil {
			return err
		}
		return reportDrain(ctx, a, c, i, name, d, took, before)
	}
	cmd := newMarkCommand(a, m)
	one := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 2 && wait.Text == "forever" {
			if _, err := duration.Parse(args[1]); err == nil {
				return cli.UsageError(cmd, "unexpected argument %q: use --wait=%s", args[1], args[1])
			}
		}
		return one(cmd, args)
	}
	check := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := wait.Check(cmd); err != nil {
			return err
		}
		if a.Output != "" && wait.Text == "" {
			return cli.UsageError(cmd, "-o json needs --wait: there is no report without it")
		}
		return check(cmd, args)
	}
	return cmd
}

// holdings is the set of leases that an instance held at a revision.
type holdings struct {
	revision     uint64
	tokens       map[string]uint64 // by key
	granted      map[string]bool   // keys that a group granted
	work         map[string]bool   // keys that are not held as locks
	clientLeases uint64            // number of leases that clients acquired through the instance's node
}

// clientLeaseNote describes the leases that the drain does not affect.
func (h *holdings) clientLeaseNote() string {
	switch h.clientLeases {
	case 0:
		return ""
	case 1:
		return "; 1 lease that a client acquired through this node is not affected"
	}
	return fmt.Sprintf("; %d leases that clients acquired through this node are not affected", h.clientLeases)
}

func holdingsOf(ctx context.Context, a *cli.App, c *admin.Client, i wire.Instance) (*holdings, error) {
	h := &holdings{tokens: map[string]uint64{}, granted: map[string]bool{}, work: map[string]bool{}}
	err := cli.EachPage(ctx, a, c, "/v1/leases", nil, func(page wire.Leases) string {
		if h.revision == 0 {
			h.revision = page.Revision
		}
		for _, l := range page.Leases {
			switch {
			case l.Holder == nil:
			case l.Holder.InstanceID == i.InstanceID:
				h.tokens[l.Key] = l.Token
				h.granted[l.Key] = l.Group != ""
				isPlanner := strings.HasPrefix(l.Key, "miw/group/")
				h.work[l.Key] = l.Group != "" || l.Singleton || l.Once || isPlanner || strings.HasPrefix(i.InstanceID, "http:")
				if l.Singleton && l.By == fsm.ByPause {
					h.work[l.Key] = false // it needs no new owner
				}
			case l.Holder.NodeID == i.NodeID && !strings.HasPrefix(i.InstanceID, "http:"):
				h.clientLeases++
			}
		}
		return page.Next
	})
	return h, err
}

// planGrace is how long the report waits, once the instance holds nothing, for group
// planners to reassign the released workloads.
const planGrace = 3 * time.Second

var errPlanGrace = errors.New("remaining workloads were not reassigned")

var errDrainUnobserved = errors.New("events of the drain were missed, or the cluster was replaced: see miwnode instances for what the instance still holds")

// drainProgress tracks a drain from the event stream.
type drainProgress struct {
	instance   string
	held       map[string]uint64 // tokens of the leases still held, by key
	ended      map[string]uint64 // revisions at which leases ended, by key
	unassigned map[string]bool   // group workloads that were released and have no new owner yet
	granted    map[string]bool   // keys known to have been granted by a group
	died       bool              // a lease ended with its session
	gone       bool              // the instance has left
}

// apply updates the progress with e and reports whether there is more to wait for.
func (d *drainProgress) apply(e wire.Event) (more bool) {
	switch {
	case e.Type == "lease.granted" && e.InstanceID == d.instance:
		d.held[e.Key] = e.Token // granted after the leases were listed, before the drain began
	case e.Type == "lease.granted":
		delete(d.unassigned, e.Key)
	case e.Type == "lease.ended" && d.held[e.Key] == e.Token:
		delete(d.held, e.Key)
		d.ended[e.Key] = e.Revision
		d.died = d.died || slices.Contains([]string{fsm.EndExpired.String(), fsm.EndCrashed.String(), fsm.EndRestarted.String()}, e.Reason)
		if d.granted[e.Key] {
			d.unassigned[e.Key] = true
		}
	case e.Type == "instance.left" && e.InstanceID == d.instance:
		d.gone = true
	}
	return len(d.held) > 0 || len(d.unassigned) > 0
}

// watchDrain follows events until the instance holds no leases, and returns how long
// that took.
func watchDrain(ctx context.Context, a *cli.App, c *admin.Client, i wire.Instance, h *holdings) (*drainProgress, time.Duration, error) {
	began := time.Now()
	took := time.Duration(0)
	d := &drainProgress{instance: i.InstanceID, held: maps.Clone(h.tokens), ended: map[string]uint64{}, unassigned: map[string]bool{}, granted: h.granted}
	if len(d.held) > 0 {
		follow, stop := context.WithCancelCause(ctx)
		defer stop(nil)
		var grace *time.Timer
		query := url.Values{"since": {strconv.FormatUint(h.revision, 10)}}
		err := c.Events(follow, query, a.Timeout, func(se admin.StreamEvent) bool {
			if se.Type == "resync" {
				stop(errDrainUnobserved)
				return false
			}
			var e wire.Event
			if json.Unmarshal(se.Data, &e) != nil {
				return true
			}
			more := d.apply(e)
			if len(d.held) == 0 && took == 0 {
				took = time.Since(began)
				grace = time.AfterFunc(planGrace, func() { stop(errPlanGrace) })
			}
			return more
		})
		if grace != nil {
			grace.Stop()
		}
		if err != nil && !errors.Is(context.Cause(follow), errPlanGrace) {
			return nil, 0, drainUnfinished(ctx, err, d.held)
		}
	}
	return d, took, nil
}

func drainUnfinished(ctx context.Context, err error, left map[string]uint64) error {
	keys := slices.Sorted(maps.Keys(left))
	if len(keys) > 5 {
		keys = append(keys[:5], "…")
	}
	if errors.Is(context.Cause(ctx), cli.ErrWaitExpired) {
		return fmt.Errorf("the instance still holds %d leases (%s) and continues to drain; check its log for runs that do not stop", len(left), strings.Join(keys, ", "))
	}
	if errors.Is(context.Cause(ctx), cli.ErrInterrupted) {
		return cli.WithExitCode(cli.ExitSignal+2, fmt.Errorf("interrupted; the instance continues to drain and still holds %d leases", len(left)))
	}
	return err
}
