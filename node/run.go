package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/raft/raftstore"
	"github.com/miwnode/miwnode/transport"
)

// Run starts the node and blocks until ctx is done. It then shuts down gracefully: it marks
// the instance draining, waits for outstanding runs, closes the session, hands over leadership
// and the vote, stops all components and returns nil. If ctx is already done, Run starts
// nothing and only unlocks the data directory.
//
// Run returns an error if the node cannot start or cannot continue: its storage failed
// (ErrStorage), its replica differs from the majority (ErrDataDirDamaged), or the log has an
// entry that only a newer version understands. It also returns ErrRejoin, after which the node
// must be started again.
func (n *Node) Run(ctx context.Context) error {
	if !n.core.Life.Advance(lifecycle.Starting) {
		return ErrAlreadyRun
	}
	n.catchSIGPIPE()
	defer asynclog.Flush(n.core.Log)
	// A graceful shutdown needs all components, so their context outlives ctx.
	bg := newBackground(context.WithoutCancel(ctx), n.core.Fail)
	stages := n.stages(bg)
	started := 0
	var err error
	if ctx.Err() != nil {
		stages, err = nil, ctx.Err()
	}
	for _, s := range stages {
		if err = s.start(ctx); err != nil {
			err = fmt.Errorf("start %s: %w", s.name, err)
			break
		}
		started++
	}
	killed := false
	if err == nil {
		n.core.Life.Advance(lifecycle.Running)
		killed, err = n.waitForExit(ctx)
	} else if ctx.Err() != nil {
		err = nil // cancelled while starting
	}
	n.core.Life.Advance(lifecycle.Leaving)
	n.Holder().Locks.Refuse()
	n.core.Life.Advance(lifecycle.Stopped)
	// Close the transport first, so that a component that waits for a peer does not keep the
	// others from stopping.
	bg.cancel(lifecycle.ErrStopped)
	if n.core.Transport.Load() != nil {
		_ = n.join.Unbind()
	}
	for i := started - 1; i >= 0; i-- {
		if s := stages[i]; s.stop != nil {
			if serr := s.stop(); serr != nil && !killed {
				n.core.Log.Warn("component did not stop cleanly", "part", s.name, "err", serr)
			}
		}
	}
	n.join.UndoMove(err)
	n.releaseDataDir(killed)
	return err
}

// stage is a part of the node that Run starts and stops.
type stage struct {
	name  string
	start func(ctx context.Context) error
	stop  func() error // nil if there is nothing to stop
}

// stages lists the stages in start order, each after those it depends on. They
// are stopped in reverse order.
func (n *Node) stages(bg *background) []stage {
	return []stage{
		{"node", n.join.CheckOriginal, nil},
		{"generation", n.generation.CheckProvisional, nil},
		{"guard", n.guard.Start, n.guard.Stop},
		{"storage", n.openStorage, n.closeStorage},
		{"recovery", n.autorecover.Resume, nil},
		{"transport", n.join.Bind, n.join.Unbind},
		{"raft", n.startRaft, n.core.Raft.Stop},
		{"calls", func(context.Context) error { n.core.Transport.Load().Serve(n.dispatch); return nil }, nil},
		{"gossip", func(context.Context) error { return nil }, n.join.StopGossip}, // started by join.Joiner.Run
		{"background", func(context.Context) error {
			n.logListening()
			bg.run("scheduling delay", n.health.WatchCPU)
			bg.run("member delay", n.health.ReportMemberDelay)
			bg.run("leader delay", n.health.WatchLeaderDelay)
			bg.run("data directory", n.core.DataDir.Watch)
			bg.run("data location", n.health.ConfirmLocation)
			bg.run("credentials", n.access.WatchFiles)
			bg.run("certificate expiry", n.access.WatchExpiry)
			bg.run("inbound connections", n.health.WatchInbound)
			bg.run("voter links", n.health.WatchLinks)
			bg.run("disk space", n.core.DataDir.Monitor.Run)
			bg.run("disk", n.health.WatchDisk)
			bg.run("snapshots", n.health.WatchSnapshots)
			bg.run("replica comparison", n.health.CompareReplicas)
			bg.run("address book", func(ctx context.Context) error { return n.core.Book.Run(ctx, n.generation.KeptAddresses) })
			bg.run("address", n.advertise.Run)
			bg.run("clocks", n.core.ClusterClock.Run)
			bg.run("proposer", n.proposer.Run)
			bg.run("leader verifier", n.core.Reader.Verifier.Run)
			bg.run("reader", n.core.Reader.Run)
			bg.run("sessions", n.core.Sessions.Run)
			bg.run("leadership", n.watchLeadership)
			bg.run("failover", n.failover.Run)
			bg.run("subscription", n.subscribe)
			bg.run("membership", n.join.Run)
			bg.run("upgrade timer", n.upgrade.RunTimer)
			bg.run("other clusters", n.rivals.Run)
			bg.run("automatic recovery", n.autorecover.Run)
			bg.run("time served", n.rivals.SaveServed)
			bg.run("timeline", n.rivals.KeepTimeline)
			bg.run("readiness", n.watchReady)
			bg.run("readiness after once", n.settleAfterOnce)
			bg.run("serving record", n.keepServing)
			bg.run("attention", n.watchAttention)
			bg.run("attention reports", n.reportAttention)
			bg.run("guard", n.guard.Run)
			return nil
		}, bg.stop},
	}
}

// catchSIGPIPE keeps a closed log pipe from killing the process. A node on a
// simulated network may be in a synctest bubble, where signals cannot be used.
func (n *Node) catchSIGPIPE() {
	if n.core.Cfg.Network == transport.OS() && n.core.Log.Handler() != slog.DiscardHandler {
		asynclog.CatchSIGPIPE()
	}
}

// logListening logs that the node has started. Membership and readiness come later, and are
// logged then.
func (n *Node) logListening() {
	msg, cluster := "node is listening and looking for the other members of its cluster", n.core.Ident.ClusterID()
	expectsNobody := len(n.core.Cfg.Join) == 0 && n.core.Cfg.BootstrapExpect == 1
	switch {
	case expectsNobody && (cluster == "" || len(n.core.Raft.Servers()) == 1):
		msg = "node is listening and runs alone, as a cluster of one"
	case cluster == "":
		msg = "node is listening and looking for a cluster to join or bootstrap"
	}
	n.core.Log.Info(msg, "addr", n.Addr(), "advertise", n.core.Advertised(), "cluster", cmp.Or(cluster, "none yet"), "instance", n.core.Ident.InstanceID, "boot", n.core.Ident.Boot(), "dir", n.core.Cfg.DataDir, "cluster_name", n.core.Cfg.ClusterName)
	for _, w := range slices.Concat(n.access.Warnings(), n.rivals.Warnings(), n.lifecycleWarnings()) {
		n.core.Log.Warn(w)
	}
}

// openStorage opens the log and the snapshots.
func (n *Node) openStorage(context.Context) (err error) {
	if n.core.Raft.Store, err = raftstore.Open(n.core.DataDir, n.core.Ident.ClusterID() != "", n.core.Cfg.Hooks, n.core.Fail); err != nil {
		return err
	}
	if n.core.Raft.Snapshots, err = raftstore.OpenSnapshots(n.core.DataDir, n.core.Cfg.Hooks, n.core.Log, n.health.Snapshots()); err != nil {
		return errors.Join(err, n.core.Raft.Store.Close())
	}
	return nil
}

func (n *Node) closeStorage() error { return n.core.Raft.Store.Close() }

// startRaft starts raft, if the node's standing allows it.
func (n *Node) startRaft(context.Context) error {
	if !n.generation.Standing().RunsRaft() {
		return nil
	}
	return n.core.Raft.Start()
}

// releaseDataDir unlocks the data directory once nothing uses it. A new node must not start on
// it while a run or a write of this one is still in progress.
func (n *Node) releaseDataDir(killed bool) {
	if s := n.core.Raft.Store; s != nil && !s.Closed() {
		n.core.Log.Error("raft log write is blocked; data directory stays locked until the process exits")
		return
	}
	if idle := n.Holder().Runs.Idle(); !killed && !syncutil.IsClosed(idle) {
		n.core.Log.Warn("runs are outstanding: the data directory stays locked until they return", "runs", len(n.Runs()))
		go func() {
			<-idle
			n.core.DataDir.Release()
		}()
		return
	}
	n.core.DataDir.Release()
}

// background runs the node's long-lived goroutines.
type background struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	fail   func(error)
	wg     sync.WaitGroup
}

func newBackground(ctx context.Context, fail func(error)) *background {
	b := &background{fail: fail}
	b.ctx, b.cancel = context.WithCancelCause(ctx)
	return b
}

// run starts f. If f returns before the context is cancelled, the node fails.
func (b *background) run(name string, f func(context.Context) error) {
	b.wg.Go(func() {
		err := f(b.ctx)
		if b.ctx.Err() != nil {
			return
		}
		if err == nil {
			err = errors.New("exited unexpectedly")
		}
		b.fail(fmt.Errorf("%s: %w", name, err))
	})
}

func (b *background) stop() error {
	b.cancel(lifecycle.ErrStopped)
	b.wg.Wait()
	return nil
}
