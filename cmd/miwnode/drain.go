package main

import (
	"cmp"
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

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
)

func (a *app) drainCommand() *cobra.Command {
	var wait string
	m := markCommand{
		verb: "drain", short: "Hand over all work of an instance", expires: true,
		long: `Drain an instance: it finishes its current runs, accepts no new work and hands over
its leases.

A drain covers the leases of the instance's own session: runners, groups and
singletons. It does not affect leases that clients (exec, HTTP) acquired through the
same node.`,
		example: `  miwnode drain node-1 --reason deploy
  miwnode drain node-1 --wait        # wait, then report the new owners and the gaps
  miwnode drain node-1 --wait=2m`,
		watch: func() bool { return wait != "" },
		flags: func(cmd *cobra.Command) {
			cmd.Flags().StringVar(&wait, "wait", "", "wait until the instance holds no leases and report where they moved; --wait=2m sets a timeout")
			cmd.Flags().Lookup("wait").NoOptDefVal = "forever"
		},
	}
	m.after = func(ctx context.Context, c *api.Client, i api.Instance, before *holdings) error {
		if before == nil {
			h, err := a.holdings(ctx, c, i)
			if err != nil {
				return err
			}
			return a.printLine("%s: draining, %s to hand over (see miwnode instances for progress)%s", shortID(i.InstanceID), cmdutil.Count(uint64(i.Leases), "lease"), h.clientLeaseNote())
		}
		if wait != "forever" {
			limit, err := time.ParseDuration(wait)
			if err != nil || limit <= 0 {
				return cmdutil.WithExitCode(cmdutil.ExitUsage, fmt.Errorf("--wait is %q: it must be a duration such as 2m", wait))
			}
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeoutCause(ctx, limit, errWaitExpired)
			defer cancel()
		}
		return a.watchDrain(ctx, c, i, before)
	}
	cmd := a.newMarkCommand(m)
	one := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 2 && wait == "forever" {
			if _, err := time.ParseDuration(args[1]); err == nil {
				return cmdutil.UsageError(cmd, "unexpected argument %q: use --wait=%s", args[1], args[1])
			}
		}
		return one(cmd, args)
	}
	check := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if wait != "" && wait != "forever" {
			if d, err := time.ParseDuration(wait); err != nil || d <= 0 {
				return cmdutil.UsageError(cmd, "--wait is %q: it must be a duration such as 2m", wait)
			}
		}
		return check(cmd, args)
	}
	return cmd
}

var errWaitExpired = errors.New("wait timed out")

// holdings is the set of leases that an instance held at a revision.
type holdings struct {
	revision     uint64
	tokens       map[string]uint64 // by key
	granted      map[string]bool   // keys that a group granted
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

func (a *app) holdings(ctx context.Context, c *api.Client, i api.Instance) (*holdings, error) {
	h := &holdings{tokens: map[string]uint64{}, granted: map[string]bool{}}
	for after := ""; ; {
		var page api.Leases
		q := url.Values{}
		if after != "" {
			q.Set("after", after)
		}
		if _, err := a.call(ctx, c, api.Request{Method: "GET", Path: "/v1/leases", Query: q}, &page); err != nil {
			return nil, err
		}
		if h.revision == 0 {
			h.revision = page.Revision
		}
		for _, l := range page.Leases {
			switch {
			case l.Holder == nil:
			case l.Holder.InstanceID == i.InstanceID:
				h.tokens[l.Key] = l.Token
				h.granted[l.Key] = l.Group != ""
			case l.Holder.NodeID == i.NodeID && !strings.HasPrefix(i.InstanceID, "http:"):
				h.clientLeases++
			}
		}
		if after = page.Next; after == "" {
			return h, nil
		}
	}
}

// planGrace is how long the report waits, once the instance holds nothing, for group
// planners to reassign the released workloads.
const planGrace = 3 * time.Second

var errPlanGrace = errors.New("remaining workloads were not reassigned")

// drainProgress tracks a drain from the event stream.
type drainProgress struct {
	instance   string
	held       map[string]uint64 // tokens of the leases still held, by key
	ended      map[string]uint64 // revisions at which leases ended, by key
	unassigned map[string]bool   // group workloads that were released and have no new owner yet
	granted    map[string]bool   // keys known to have been granted by a group
	gone       bool              // the instance has left
}

// apply updates the progress with e and reports whether there is more to wait for.
func (d *drainProgress) apply(e api.Event) (more bool) {
	switch {
	case e.Type == "lease.granted" && e.InstanceID == d.instance:
		d.held[e.Key] = e.Token // granted after the leases were listed, before the drain began
	case e.Type == "lease.granted":
		delete(d.unassigned, e.Key)
	case e.Type == "lease.ended" && d.held[e.Key] == e.Token:
		delete(d.held, e.Key)
		d.ended[e.Key] = e.Revision
		if d.granted[e.Key] {
			d.unassigned[e.Key] = true
		}
	case e.Type == "instance.left" && e.InstanceID == d.instance:
		d.gone = true
	}
	return len(d.held) > 0 || len(d.unassigned) > 0
}

// watchDrain follows events until the instance holds no leases, then prints the report.
func (a *app) watchDrain(ctx context.Context, c *api.Client, i api.Instance, h *holdings) error {
	began := time.Now()
	took := time.Duration(0)
	d := &drainProgress{instance: i.InstanceID, held: maps.Clone(h.tokens), ended: map[string]uint64{}, unassigned: map[string]bool{}, granted: h.granted}
	if len(d.held) > 0 {
		follow, stop := context.WithCancelCause(ctx)
		defer stop(nil)
		var grace *time.Timer
		query := url.Values{"since": {strconv.FormatUint(h.revision, 10)}}
		err := c.Events(follow, query, a.timeout, func(se api.StreamEvent) bool {
			var e api.Event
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
			return a.drainUnfinished(ctx, err, d.held)
		}
	}
	return a.reportDrain(ctx, c, i, d, took, h.clientLeaseNote())
}

func (a *app) drainUnfinished(ctx context.Context, err error, left map[string]uint64) error {
	keys := slices.Sorted(maps.Keys(left))
	if len(keys) > 5 {
		keys = append(keys[:5], "…")
	}
	if errors.Is(context.Cause(ctx), errWaitExpired) {
		return fmt.Errorf("the instance still holds %d leases (%s) and continues to drain; check its log for runs that do not stop", len(left), strings.Join(keys, ", "))
	}
	if errors.Is(context.Cause(ctx), cmdutil.ErrInterrupted) {
		return cmdutil.WithExitCode(cmdutil.ExitSignal+2, fmt.Errorf("interrupted; the instance continues to drain and still holds %d leases", len(left)))
	}
	return err
}

// reportDrain prints the new owner of each key, taken from the history. The gap is the
// time for which the key had no holder.
func (a *app) reportDrain(ctx context.Context, c *api.Client, i api.Instance, d *drainProgress, took time.Duration, stays string) error {
	ended := d.ended
	if len(ended) == 0 {
		return a.printLine("%s: drained, it held no leases%s.", shortID(i.InstanceID), stays)
	}
	t := newTable(a.stdout, "KEY", "TO", "TOKEN", "LEASE GAP")
	moved, longest := 0, time.Duration(0)
	for _, key := range slices.Sorted(maps.Keys(ended)) {
		next, err := a.grantAfter(ctx, c, key, ended[key])
		if err != nil {
			return err
		}
		if next == nil {
			t.row(key, "no waiter", "", "")
			continue
		}
		moved++
		longest = max(longest, time.Duration(next.Gap))
		t.row(key, granteeName(next), next.Token, time.Duration(next.Gap))
	}
	if err := t.flush(); err != nil {
		return err
	}
	end := "drained"
	if d.gone {
		end = "drained and left"
	}
	if lost := uint64(len(ended) - moved); lost > 0 {
		verb := map[bool]string{true: "has", false: "have"}[lost == 1]
		stays = fmt.Sprintf("; WARNING: %s %s no owner now, so that work is not running (undrain the instance, or start another node to take it over)%s", cmdutil.Count(lost, "lease"), verb, stays)
	}
	if moved > 0 {
		stays = ", longest gap between leases " + cmdutil.ShortDuration(longest) + stays
	}
	return a.printLine("%s: %s in %s; %d of %d leases moved%s.", shortID(i.InstanceID), end, cmdutil.ShortDuration(took), moved, len(ended), stays)
}

// granteeName returns the display name of a grant's holder: the name of an HTTP session,
// or else the node ID.
func granteeName(e *api.HistoryEntry) string {
	if strings.HasPrefix(e.InstanceID, "http:") || e.InstanceID == "" {
		return cmp.Or(e.Name, e.InstanceID)
	}
	return e.NodeID
}

// grantAfter returns the first grant of key at or after revision, or nil if there is none.
func (a *app) grantAfter(ctx context.Context, c *api.Client, key string, revision uint64) (*api.HistoryEntry, error) {
	var history api.History
	q := url.Values{"key": {key}, "since": {strconv.FormatUint(revision-1, 10)}}
	if _, err := a.call(ctx, c, api.Request{Method: "GET", Path: "/v1/history", Query: q}, &history); err != nil {
		return nil, err
	}
	for _, e := range history.Entries {
		if e.GrantedRevision >= revision {
			return &e, nil
		}
	}
	return nil, nil
}

func sorted(set map[string]bool) []string { return slices.Sorted(maps.Keys(set)) }
