package demo

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/node"
)

// demoNode is one node of the demo. It can be killed and restarted.
type demoNode struct {
	name string
	zone string
	dir  string
	demo *demo
	addr string // listen address, kept across restarts

	node   *node.Node
	cancel context.CancelFunc
	die    chan struct{}
	dead   chan struct{} // closed when the node has stopped
	wg     sync.WaitGroup
	failed error

	stopScheduler func() // returns when the scheduler has stopped; nil before start
}

// start creates and runs the node, its API on a Unix socket, its workloads and its scheduler.
func (n *demoNode) start(join []string, expect int) error {
	n.die, n.dead = make(chan struct{}), make(chan struct{})
	bind := "127.0.0.1:0"
	if n.addr != "" {
		bind = n.addr
	}
	cfg := node.Config{DataDir: n.dir, Bind: bind, Join: join, BootstrapExpect: expect, ID: n.name, Zone: n.zone, Timing: demoTiming}
	cfg.Labels = map[string]string{fsm.CrashHoldLabel: "off"} // the mailer's owner is killed on purpose
	node.SetTestHooks(&cfg, failpoint.Hooks{Kill: n.die})     // lets kill simulate a power loss
	var err error
	if n.node, err = node.New(cfg); err != nil {
		return fmt.Errorf("create %s: %w", n.name, err)
	}
	server, err := api.NewServer(n.node, api.ServerConfig{Socket: cli.SocketPath(n.dir)})
	if err != nil {
		return err
	}
	// Do not exit the process, which all nodes share. The workloads of a killed node stop by
	// themselves; see work.
	stuck := coord.StuckConfig{WhenLost: coord.PolicyReport}
	scheduler := schedule.New(n.node, schedule.Config{Stuck: stuck})
	if err := scheduler.Set([]schedule.Definition{demoSchedule}); err != nil {
		return errors.Join(err, server.Close())
	}
	var coordinators []*coord.Coordinator
	for _, g := range demoGroups {
		c, err := coord.NewCoordinator(n.node, g.group(), n.work(g.name), func(c *coord.CoordinatorConfig) { c.Stuck = stuck })
		if err != nil {
			return errors.Join(err, server.Close())
		}
		coordinators = append(coordinators, c)
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel = cancel
	apiCtx, stopAPI := context.WithCancel(context.Background())
	n.wg.Go(func() { _ = server.Run(apiCtx) })
	n.wg.Go(func() {
		defer stopAPI()
		n.failed = n.node.Run(ctx)
		close(n.dead)
		cancel()
	})
	scheduling, endScheduling := context.WithCancel(ctx)
	scheduled := make(chan struct{})
	n.wg.Go(func() {
		defer close(scheduled)
		_ = scheduler.Run(scheduling)
	})
	n.stopScheduler = func() {
		endScheduling()
		<-scheduled
	}
	for _, c := range coordinators {
		n.wg.Go(func() { _ = c.Run(ctx) })
	}
	return nil
}

// work returns the sample workload, which only counts its requests as load, and reports its start
// and end to the observer.
func (n *demoNode) work(group string) coord.WorkloadFunc {
	return func(ctx context.Context, w coord.Workload, l *coord.Lease) error {
		run := n.demo.observer.begin(group+"/"+w.Key, n.name, l.Token())
		for incoming := requests(group, w.Key); ; {
			select {
			case <-incoming:
				l.AddLoad(1)
				continue
			case <-l.Draining():
				run.end()
			case <-ctx.Done():
				run.end()
			case <-n.die:
				run.end() // the work dies with the node, which must not release the lease
				<-n.dead
			}
			return nil
		}
	}
}

// waitForAddr waits until the node listens, and returns its address.
func (n *demoNode) waitForAddr(ctx context.Context) (string, error) {
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		if n.addr = n.node.Addr(); n.addr != "" {
			return n.addr, nil
		}
		select {
		case <-tick.C:
		case <-n.dead:
			return "", fmt.Errorf("start %s: %w", n.name, n.failed)
		case <-ctx.Done():
			return "", context.Cause(ctx)
		}
	}
}

// ready waits until the node is ready, and adds it to the live nodes.
func (n *demoNode) ready(ctx context.Context) error {
	limit, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	select {
	case <-n.node.Ready():
		if _, err := n.waitForAddr(ctx); err != nil {
			return err
		}
		return n.demo.live.add(n.node, cli.SocketPath(n.dir))
	case <-n.dead:
		return fmt.Errorf("start %s: %w", n.name, n.failed)
	case <-limit.Done():
		return fmt.Errorf("%s is not ready: %w", n.name, n.node.ReadyErr())
	}
}

// kill stops the node as a power loss would, and waits until it has stopped.
func (n *demoNode) kill() {
	n.demo.live.remove(n.node)
	close(n.die)
	<-n.dead
	n.wg.Wait()
}

func (n *demoNode) stop() {
	if n.cancel != nil {
		n.cancel()
		n.wg.Wait()
	}
}
