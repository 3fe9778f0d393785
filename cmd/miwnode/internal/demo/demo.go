// Package demo implements "miwnode demo", which runs three nodes in one process, kills
// and drains them, and reports how their workloads move.
package demo

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/node"
)

// demoGroup is a group of sample workloads.
type demoGroup struct {
	name, description string
	assigner          placement.Assigner
	workloads         []string
}

// demoMail is the workload whose owner is killed and drained.
const demoMail = "mail/mailer"

var demoGroups = []demoGroup{
	{"shards", "spread evenly (balanced)", placement.Balanced{}, []string{"a", "b", "c", "d", "e", "f"}},
	{"mail", "all on one node, with the others on standby (primary)", placement.Primary{}, []string{"mailer", "sweeper"}},
	// Sticky deals out unmeasured workloads in turn, so the big ones begin on one node.
	{demoTenants, "spread by their load once that is known (sticky)", placement.Sticky{}, []string{"1-big", "2", "3", "4-big", "5", "6", "7-big", "8", "9"}},
}

func (g demoGroup) group() coord.Group {
	group := coord.Group{Name: g.name, Assigner: g.assigner, MaxMoves: len(g.workloads)}
	for _, w := range g.workloads {
		group.Workloads = append(group.Workloads, coord.Workload{Key: w})
	}
	return group
}

// demoSchedule gives the dashboard a schedule to show and to trigger.
var demoSchedule = schedule.Definition{
	Name: "report", Expression: "@every 15s",
	Func: func(context.Context, schedule.Run) error { return nil },
}

// demoQuiet is how long ownership must be stable before the demo prints it.
const demoQuiet = 300 * time.Millisecond

// demoTiming shortens the timings so that a takeover happens within seconds. The loss of a
// whole machine cannot be confirmed, so a successor waits for the session to expire.
var demoTiming = node.Timing{
	SessionTTL: 3 * time.Second, RenewInterval: 500 * time.Millisecond, Margin: 500 * time.Millisecond,
	StopBudget: 300 * time.Millisecond, DrainTimeout: 2 * time.Second, KillTimeout: time.Second, RaftTimeout: 300 * time.Millisecond,
}

// Command returns the demo command.
func Command() *cobra.Command {
	var length, killAfter, restartAfter time.Duration
	cmd := &cobra.Command{
		Use: "demo", Short: "Demonstrate failover with three nodes in one process", Args: cli.NoArgs,
		Long: `Run three nodes in one process, over loopback and in a temporary directory. Six
workloads are spread evenly across them, and two more run on one node with the
others on standby. There is also one schedule.

The demo kills a node as if its machine had lost power, lets the others take over,
and restarts it. It then drains a node, as before a deploy. It prints which node
runs each workload and measures the gaps in which a workload did not run. If a
workload ever runs on two nodes at once, the exit code is 1.

It also prints a link to the dashboard, which keeps working while a node is down.
Drain, cordon, move and pause from there at any time.

Without --for, the demo runs until Ctrl-C. Press Enter to kill the node that runs
the mailer; this replaces the scripted kill if that has not happened yet.`,
		Example: `  miwnode demo
  miwnode demo --for 20s --kill-after 5s    # exits by itself, with code 0 if no runs overlapped`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			for name, d := range map[string]time.Duration{"--for": length, "--kill-after": killAfter, "--restart-after": restartAfter} {
				if d < 0 {
					return cli.UsageError(cmd, "%s is %v: it must not be negative", name, d)
				}
			}
			if length > 0 && killAfter >= length {
				return cli.UsageError(cmd, "--kill-after is %v: it must be less than --for (%v)", killAfter, length)
			}
			ctx, stop := cli.Interruptible(cmd.Context())
			defer stop()
			d := newDemo(cmd.OutOrStdout())
			if length == 0 {
				d.commands = readLines(ctx, cmd.InOrStdin())
			}
			return d.run(ctx, script{length, killAfter, restartAfter})
		},
	}
	cmd.Flags().DurationVar(&length, "for", 0, "exit after this duration (default: run until Ctrl-C)")
	cmd.Flags().DurationVar(&killAfter, "kill-after", 5*time.Second, "kill the node that runs the mailer after this duration; 0 disables the kill")
	cmd.Flags().DurationVar(&restartAfter, "restart-after", 3*time.Second, "restart the killed node this long after the takeover")
	return cmd
}

// script holds the times of the scripted events.
type script struct{ length, killAfter, restartAfter time.Duration }

// readLines returns a channel that receives a value for each line of in, or nil if in is
// not a terminal.
func readLines(ctx context.Context, in io.Reader) <-chan struct{} {
	f, ok := in.(*os.File)
	if !ok {
		return nil
	}
	if st, err := f.Stat(); err != nil || st.Mode()&os.ModeCharDevice == 0 {
		return nil
	}
	lines := make(chan struct{})
	go func() {
		for s := bufio.NewScanner(f); s.Scan(); {
			select {
			case lines <- struct{}{}:
			case <-ctx.Done():
				return
			}
		}
	}()
	return lines
}

// demo is three nodes and the observer of their workloads.
type demo struct {
	out      *timeline
	observer *observer
	nodes    []*demoNode
	live     liveNodes
	commands <-chan struct{}
}

func newDemo(w io.Writer) *demo {
	out := &timeline{out: w, began: time.Now()}
	var workloads []string
	for _, g := range demoGroups {
		for _, w := range g.workloads {
			workloads = append(workloads, g.name+"/"+w)
		}
	}
	return &demo{out: out, observer: newObserver(out, workloads)}
}

func (d *demo) run(ctx context.Context, s script) error {
	dir, err := os.MkdirTemp("", "miwnode-demo-")
	if err != nil {
		return fmt.Errorf("create a directory for the demo: %w", err)
	}
	defer os.RemoveAll(dir)
	d.out.printf("Starting three nodes in this process, with their data in %s.", dir)
	for i := range 3 {
		name := fmt.Sprintf("node-%d", i+1)
		d.nodes = append(d.nodes, &demoNode{name: name, zone: fmt.Sprintf("zone-%c", 'a'+i), dir: filepath.Join(dir, name), demo: d})
	}
	defer d.stop()
	if err := d.start(ctx); err != nil {
		return err
	}
	d.out.printf("The nodes have formed a cluster. They run three groups:")
	for _, g := range demoGroups {
		d.out.printf("  %-7s  %d workloads, %s", g.name, len(g.workloads), g.description)
	}
	d.out.printf("The big tenants get ten times the requests of the others. Measuring that takes about two minutes.")
	d.out.printf("The nodes also run the schedule %s (%s).", demoSchedule.Name, demoSchedule.Expression)
	d.out.printf("Inspect them from another terminal: miwnode groups shards --data-dir %s", d.nodes[0].dir)
	stopDashboard, err := d.serveDashboard()
	if err != nil {
		return err
	}
	if err := errors.Join(d.play(ctx, s), stopDashboard()); err != nil {
		return err
	}
	d.observer.suspend(suspended(d.live.view()))
	d.observer.close()
	d.out.printf("Shutting down the nodes gracefully.")
	d.stop()
	return d.summarize()
}

// start starts the first node, joins the others to it, and waits until all are ready.
func (d *demo) start(ctx context.Context) error {
	var join []string
	for i, n := range d.nodes {
		if err := n.start(join, len(d.nodes)); err != nil {
			return err
		}
		if i == 0 {
			addr, err := n.waitForAddr(ctx)
			if err != nil {
				return err
			}
			join = []string{addr}
		}
	}
	for _, n := range d.nodes {
		if err := n.ready(ctx); err != nil {
			return err
		}
	}
	return nil
}

// play runs the script to its end. Enter replaces the scripted kill. At most one node is
// down at a time, because the quorum needs two.
func (d *demo) play(ctx context.Context, s script) error {
	ctx, cancel := context.WithCancel(ctx)
	end, kill := after(s.length), after(s.killAfter)
	var restart, deploy, quiet <-chan time.Time
	var dead *demoNode
	var busy chan error // non-nil while a restart or a drain is in progress
	begin := func(job func(context.Context) error) {
		busy = make(chan error, 1)
		go func() { busy <- job(ctx) }()
	}
	defer func() {
		cancel()
		if busy != nil {
			<-busy
		}
	}()
	taken, measured := false, false
	killOwner := func() {
		kill = nil
		if dead = d.kill(); dead != nil {
			deploy, taken = nil, false
			restart = after(4 * demoTiming.SessionTTL) // even if no takeover is seen
		}
	}
	poll := time.NewTicker(100 * time.Millisecond)
	defer poll.Stop()
	if d.commands != nil {
		d.out.printf("Press Enter to kill the node that runs the mailer, or Ctrl-C to exit.")
	}
	for {
		changed, moved := d.observer.changed, d.observer.moved
		if busy != nil {
			changed, moved = nil, nil // the running job reads these channels itself
		}
		select {
		case <-ctx.Done():
			return nil
		case <-end:
			return nil
		case <-poll.C:
			d.observer.suspend(suspended(d.live.view()))
			if !measured && loadSummary(d.live.view()) != "" {
				measured = true
				d.out.printf("MEASURED the load of every tenant. If the nodes differ much, tenants move within 30s.")
				d.printOwners()
			}
		case <-changed:
			quiet = after(demoQuiet)
		case <-quiet:
			quiet = nil
			d.printOwners()
		case n := <-moved:
			if dead != nil && !taken && n != dead.name {
				taken, restart = true, after(max(s.restartAfter, time.Millisecond))
			}
		case <-kill:
			killOwner()
		case <-d.commands:
			switch {
			case dead != nil && busy != nil:
				d.out.printf("%s is restarting; press Enter again when it has caught up.", dead.name)
			case dead != nil:
				d.out.printf("%s is down and must restart first: with two of three nodes down there is no quorum, and no work can run.", dead.name)
			case busy != nil:
				d.out.printf("The drain is still in progress; press Enter again when it is done.")
			default:
				killOwner()
			}
		case <-restart:
			restart = nil
			begin(func(ctx context.Context) error { return d.restart(ctx, dead) })
		case <-deploy:
			deploy = nil
			begin(d.deploy)
		case err := <-busy:
			busy = nil
			if err != nil && ctx.Err() == nil {
				return err
			}
			if dead != nil {
				dead, deploy = nil, after(2*time.Second)
			}
			quiet = after(demoQuiet)
		}
	}
}

// printOwners prints which node runs each workload, and the loads once they are known.
func (d *demo) printOwners() {
	for _, line := range d.observer.summary() {
		d.out.printf("%s", line)
	}
	if loads := loadSummary(d.live.view()); loads != "" {
		d.out.printf("  requests per second: %s", loads)
	}
}

// settle waits until ownership has been stable for demoQuiet, or for at most 5s.
func (d *demo) settle(ctx context.Context) {
	for limit := after(5 * time.Second); ; {
		select {
		case <-d.observer.changed:
		case <-after(demoQuiet):
			return
		case <-limit:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (d *demo) kill() *demoNode {
	owner := d.observer.owner(demoMail)
	for _, n := range d.nodes {
		if n.name == owner {
			d.out.printf("KILL %s, as if its machine lost power: it releases nothing.", owner)
			d.out.printf("Its session expires after %v; until then the others cannot be sure that it has stopped.", demoTiming.SessionTTL)
			n.kill()
			return n
		}
	}
	d.out.printf("No node runs the mailer right now; nothing to kill.")
	return nil
}

func (d *demo) restart(ctx context.Context, n *demoNode) error {
	d.out.printf("%s restarts with the same data directory.", n.name)
	var join []string
	for _, other := range d.nodes {
		if other != n {
			join = append(join, other.addr)
		}
	}
	if err := n.start(join, 0); err != nil {
		return err
	}
	if err := n.ready(ctx); err != nil {
		return err
	}
	if steered(d.live.view()) {
		d.out.printf("%s has caught up.", n.name)
		return nil
	}
	d.out.printf("%s has caught up; it gets its share of the shards, and the mail stays where it is.", n.name)
	return nil
}

// deploy drains and undrains the owner of demoMail, to show that a planned handover does
// not wait for the TTL.
func (d *demo) deploy(ctx context.Context) error {
	owner := d.observer.owner(demoMail)
	if owner == "" {
		d.out.printf("No node runs the mailer right now; nothing to drain.")
	}
	for _, n := range d.nodes {
		if n.name != owner {
			continue
		}
		d.out.printf("DRAIN %s, as before a deploy: it finishes its runs and hands them over.", n.name)
		for _, mark := range []fsmpb.Mark{fsm.MarkDrain, fsm.MarkUndrain} {
			limit, cancel := context.WithTimeout(ctx, 5*time.Second)
			res, err := n.node.Submit(limit, &fsm.MarkInstance{InstanceId: n.node.InstanceID(), Mark: mark, Reason: "deploy", By: "demo"})
			cancel()
			if err := cmp.Or(err, fsm.ResultErr(res)); err != nil && ctx.Err() == nil {
				return fmt.Errorf("drain %s: %w", n.name, err)
			}
			if mark == fsm.MarkDrain {
				select {
				case <-d.observer.moved:
				case <-ctx.Done():
				case <-after(5 * time.Second):
				}
				d.settle(ctx)
				d.printOwners()
				effect := "it accepts work again"
				if s, ok := n.node.View().Instance(n.node.InstanceID()); ok && s.Cordoned() {
					effect = "it is still cordoned"
				}
				d.out.printf("UNDRAIN %s: %s.", n.name, effect)
			}
		}
	}
	return nil
}

// stop shuts down all nodes gracefully and concurrently.
func (d *demo) stop() {
	// The holder of a schedule waits for its successor, so that must not stop at the same time.
	for _, n := range d.nodes {
		if n.stopScheduler != nil {
			n.stopScheduler()
		}
	}
	var wg sync.WaitGroup
	for _, n := range d.nodes {
		wg.Go(n.stop)
	}
	wg.Wait()
}

// summarize prints the totals. It returns an error if runs overlapped or a workload never
// ran.
func (d *demo) summarize() error {
	runs, gaps, overlaps := d.observer.totals()
	d.out.printf("%s, %s.", cli.Count(uint64(runs), "run"), gaps)
	if overlaps > 0 {
		return fmt.Errorf("runs of a workload overlapped %d times: this is a bug, please report it", overlaps)
	}
	if idle := d.observer.neverRan(); len(idle) > 0 {
		return fmt.Errorf("%s never ran: the cluster was not ready in time; is the machine overloaded?", strings.Join(idle, ", "))
	}
	d.out.printf("No workload ever ran on two nodes at once.")
	return nil
}

func after(d time.Duration) <-chan time.Time {
	if d == 0 {
		return nil
	}
	return time.After(d)
}
