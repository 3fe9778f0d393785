package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/bootstrap"
	"github.com/miwnode/miwnode/node/internal/checksum"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/clustertime"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/failover"
	"github.com/miwnode/miwnode/node/internal/latency"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/propose"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/internal/raftstore"
	"github.com/miwnode/miwnode/node/internal/raftsupervisor"
	"github.com/miwnode/miwnode/node/internal/readindex"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/session"
	"github.com/miwnode/miwnode/node/internal/subscription"
	"github.com/miwnode/miwnode/node/internal/upgrade"
	"github.com/miwnode/miwnode/transport"
)

// Node is one running member of a cluster. All methods are safe for concurrent
// use, before, during and after Run.
type Node struct {
	cfg      Config // with defaults
	log      *slog.Logger
	clock    clock.Clock
	dataDir  *datadir.Dir
	ident    *datadir.Identity
	book     *datadir.AddressBook
	machine  *fsm.Machine
	proposer *propose.Proposer
	reader   *readindex.Reader
	sessions session.Service
	members  *membership
	rivals   *rivalMonitor
	recovery *autoRecovery
	served   *servedTime
	conflict idConflict
	metrics  *metrics
	guard    *guardClient
	handlers map[transport.Method]handler

	latency      *latency.Meter
	starvedVoter atomic.Pointer[delayReport] // the latest
	clusterClock *clustertime.Clock
	upgradeTimer upgrade.Timer

	failover   *failover.Detector
	subscriber *subscription.Subscriber
	creds      credentials
	artifacts  *artifacts
	disk       *datadir.DiskMonitor
	mismatches checksum.Mismatches
	snapshots  raftstore.SnapshotHealth
	attention  attentionState
	replicas   replicaCalls
	faults     faultState
	inbound    inboundState
	address    addressState

	// Set by Run.
	trans atomic.Pointer[transport.Transport]
	raft  *raftsupervisor.Supervisor // created by New, started by Run

	life       *lifecycle.State
	locks      *lockCalls
	departure  departure
	orphans    orphanCheck
	notices    ephemeralNotices
	generation generationState
}

// New validates cfg, locks the data directory, and reads or creates the node's identity in it.
// The incremented boot number is durable when New returns. The directory stays locked until
// Run and all outstanding runs have returned.
//
// Its errors match ErrDataDirInUse, ErrDataDirDamaged, ErrDataDirNewer, ErrDataDirCopied or
// ErrOtherID. For an invalid cfg it reports all problems at once.
func New(cfg Config) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	dir, err := datadir.Open(cfg.DataDir)
	if err != nil {
		return nil, err
	}
	dir.Hooks = cfg.hooks
	n := &Node{cfg: cfg, dataDir: dir, life: lifecycle.NewState(), locks: newLockCalls()}
	n.departure.requested, n.departure.request = context.WithCancel(context.Background())
	if err := n.assemble(); err != nil {
		dir.Release()
		asynclog.Flush(cfg.Logger)
		return nil, err
	}
	return n, nil
}

// assemble creates the node's components in dependency order.
func (n *Node) assemble() (err error) {
	cfg := n.cfg
	kept, err := recovery.FinishReset(n.dataDir, time.Now(), recovery.Options{})
	if err != nil {
		return err
	}
	if err := datadir.CheckNotDiverged(n.dataDir); err != nil {
		return err
	}
	n.latency = &latency.Meter{Tolerated: cfg.Timing.RaftTimeout / 2, Limit: cfg.Timing.SessionTTL}
	n.disk = datadir.NewDiskMonitor(cfg.DataDir, max(cfg.Timing.RaftTimeout, DefaultRaftTimeout), cfg.hooks)
	n.dataDir.Monitor, n.disk.SchedulingDelay = n.disk, n.latency.MaxSchedulingDelay
	if n.ident, err = datadir.OpenIdentity(n.dataDir, cfg.ID, cfg.hooks.KernelBoot, cfg.Moved); err != nil {
		return err
	}
	if err := n.finishRecovery(); err != nil {
		return err
	}
	n.log = cfg.Logger.With("node", n.ident.ID)
	n.ident.LogMoved(n.log, cfg.Moved)
	if kept != "" {
		n.log.Info("starting as an empty node", "former_state", kept)
	}
	if n.generation.Current, n.generation.formerAddrs, err = recovery.OpenCurrent(n.dataDir, n.ident.ClusterID()); err != nil {
		return err
	}
	if cfg.Supersede {
		n.generation.Confirm(n.ident.ClusterID())
	}
	if n.book, err = datadir.OpenAddressBook(n.dataDir); err != nil {
		return err
	}
	commitments, err := bootstrap.OpenStore(n.dataDir, n.ident)
	if err != nil {
		return err
	}
	admission, err := datadir.OpenAdmission(n.dataDir, n.ident.ClusterID())
	if err != nil {
		return err
	}
	n.clock = clock.Of(cfg.hooks.Clock)
	if err := n.readLeft(); err != nil {
		return err
	}
	if n.ident.ClusterID() != "" {
		n.upgradeTimer.Start(upgrade.Load(n.dataDir, n.upgradeStart()))
	}
	n.served = loadServedTime(n)
	if n.rivals, err = newRivalMonitor(n); err != nil {
		return err
	}
	n.machine = fsm.NewMachine(fsm.MachineOptions{
		OnHalt:    func(err error) { n.fail(fmt.Errorf("replicated state: %w", err)) },
		OnApplied: n.applied,
		Version:   cfg.hooks.Version,
		Defects:   cfg.hooks.Defects.FSM,
	})
	n.raft = &raftsupervisor.Supervisor{
		ID: n.ident.ID, Log: n.log, Timeout: cfg.Timing.RaftTimeout, Machine: n.machine, Disk: n.disk, RestartRequests: make(chan string, 1),
		Latency: n.latency, Admission: admission, Hooks: cfg.hooks,
		Stream: func() raft.StreamLayer { return n.failover.Streams.Track(n.trans.Load().Raft(n.book.Locate)) },
	}
	n.latency.OnChange = n.raft.UpdateTimeouts
	n.failover = &failover.Detector{
		ID: n.ident.ID, Timeout: cfg.Timing.RaftTimeout, Log: n.log, Raft: n.raft, Peers: peerCaller{n},
		Latency: n.latency, Streams: failover.NewStreams(), Identify: n.identifyMember,
	}
	n.clusterClock = newClusterClock(n)
	n.raft.Checksums.Loaded(n.View())
	n.metrics = newMetrics(n)
	n.raft.ObserveApply, n.raft.ObserveCommit = observed(n.metrics.apply), observed(n.metrics.commit)
	n.members = newMembership(n, commitments)
	if n.recovery, err = newAutoRecovery(n); err != nil {
		return err
	}
	shared := protocol.Config{
		Self: protocol.Self{
			NodeID: n.ident.ID, Boot: n.ident.Boot(), Nonce: n.ident.Nonce, InstanceID: n.ident.InstanceID,
			Zone: cfg.Zone, Labels: cfg.Labels,
		},
		Timing: protocol.Timing{
			SessionTTL: cfg.Timing.SessionTTL, RenewInterval: cfg.Timing.RenewInterval, Margin: cfg.Timing.Margin,
			StopBudget: cfg.Timing.StopBudget, RaftTimeout: cfg.Timing.RaftTimeout,
		},
		Clock: n.clock, StampClock: n.clusterClock, Log: n.log, Machine: n.machine, Raft: n.raft, Peers: peerCaller{n}, ActivityFile: n.dataDir.Path(datadir.ActivityFile),
		Latency: n.latency, RestartProved: n.restartProved, ReplicaErr: n.leaderMismatch, Verify: n.raft.VerifyLeader, Defects: cfg.hooks.Defects, Hooks: cfg.hooks,
		Observe: protocol.Observer{Renewed: observed(n.metrics.renew), Stopped: observed(n.metrics.stop), Overlapped: n.metrics.overlaps.Inc, Gap: observed(n.metrics.gap)},
	}
	n.proposer, n.reader = propose.New(shared), readindex.NewReader(shared)
	n.proposer.Upgrade = n.upgradeForCommand
	n.sessions = session.NewService(shared, n.proposer, n.reader)
	n.subscriber = subscription.New(shared, func() bool { return protocol.IsLearner(n.raft.Servers(), n.ident.ID) })
	n.guard = newGuardClient(n)
	n.artifacts = newArtifacts(n)
	n.handlers = n.methods()
	return nil
}

// component is a part of the node that Run starts and stops.
type component struct {
	name  string
	start func(ctx context.Context) error
	stop  func() error // nil if there is nothing to stop
}

// components lists the node's components in start order, each after those it depends on. They
// are stopped in reverse order.
func (n *Node) components(bg *background) []component {
	return []component{
		{"node", n.checkOriginal, nil},
		{"generation", n.checkProvisional, nil},
		{"guard", n.guard.start, n.guard.stop},
		{"storage", n.openStorage, n.closeStorage},
		{"recovery", n.recovery.resume, nil},
		{"transport", n.bind, n.unbind},
		{"raft", n.startRaft, n.raft.Stop},
		{"calls", func(context.Context) error { n.trans.Load().Serve(n.dispatch); return nil }, nil},
		{"gossip", func(context.Context) error { return nil }, n.members.stopGossip}, // started by membership
		{"background", func(context.Context) error {
			n.logListening()
			bg.run("scheduling delay", n.watchCPU)
			bg.run("member delay", n.reportMemberDelay)
			bg.run("data directory", n.dataDir.Watch)
			bg.run("data location", n.confirmLocation)
			bg.run("credentials", n.watchCredentials)
			bg.run("certificate expiry", n.watchExpiry)
			bg.run("inbound connections", n.watchInbound)
			bg.run("voter links", n.watchLinks)
			bg.run("disk space", n.disk.Run)
			bg.run("disk", n.watchDisk)
			bg.run("snapshots", n.watchSnapshots)
			bg.run("replica comparison", n.compareReplicas)
			bg.run("address book", func(ctx context.Context) error { return n.book.Run(ctx, n.keptAddresses) })
			bg.run("address", n.watchAddress)
			bg.run("clocks", n.clusterClock.Run)
			bg.run("proposer", n.proposer.Run)
			bg.run("leader verifier", n.reader.Verifier.Run)
			bg.run("reader", n.reader.Run)
			bg.run("sessions", n.sessions.Run)
			bg.run("leadership", n.watchLeadership)
			bg.run("failover", n.failover.Run)
			bg.run("subscription", n.subscribe)
			bg.run("membership", n.members.run)
			bg.run("upgrade timer", n.runUpgradeTimer)
			bg.run("other clusters", n.rivals.run)
			bg.run("automatic recovery", n.recovery.run)
			bg.run("time served", n.served.save)
			bg.run("readiness", n.watchReady)
			bg.run("readiness after once", n.settleAfterOnce)
			bg.run("attention", n.watchAttention)
			bg.run("attention reports", n.reportAttention)
			bg.run("guard", n.guard.run)
			return nil
		}, bg.stop},
	}
}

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
	if !n.life.Advance(lifecycle.Starting) {
		return ErrAlreadyRun
	}
	n.catchSIGPIPE()
	defer asynclog.Flush(n.log)
	// A graceful shutdown needs all components, so their context outlives ctx.
	bg := newBackground(context.WithoutCancel(ctx), n.fail)
	components := n.components(bg)
	started := 0
	var err error
	if ctx.Err() != nil {
		components, err = nil, ctx.Err()
	}
	for _, s := range components {
		if err = s.start(ctx); err != nil {
			err = fmt.Errorf("start %s: %w", s.name, err)
			break
		}
		started++
	}
	killed := false
	if err == nil {
		n.life.Advance(lifecycle.Running)
		killed, err = n.waitForExit(ctx)
	} else if ctx.Err() != nil {
		err = nil // cancelled while starting
	}
	n.life.Advance(lifecycle.Leaving)
	n.locks.close()
	n.life.Advance(lifecycle.Stopped)
	// Close the transport first, so that a component that waits for a peer does not keep the
	// others from stopping.
	bg.cancel(lifecycle.ErrStopped)
	if n.trans.Load() != nil {
		_ = n.unbind()
	}
	for i := started - 1; i >= 0; i-- {
		if s := components[i]; s.stop != nil {
			if serr := s.stop(); serr != nil && !killed {
				n.log.Warn("component did not stop cleanly", "part", s.name, "err", serr)
			}
		}
	}
	n.undoMove(err)
	n.releaseDataDir(killed)
	return err
}

// logListening logs that the node has started. Membership and readiness come later, and are
// logged then.
func (n *Node) logListening() {
	msg, cluster := "node is listening and looking for the other members of its cluster", n.ident.ClusterID()
	if cluster == "" {
		msg, cluster = "node is listening and looking for a cluster to join or bootstrap", "none yet"
	}
	n.log.Info(msg, "addr", n.Addr(), "advertise", n.advertised(), "cluster", cluster, "instance", n.ident.InstanceID, "boot", n.ident.Boot(), "dir", n.cfg.DataDir, "cluster_name", n.cfg.ClusterName)
	for _, w := range slices.Concat(n.accessWarnings(), n.rivals.warnings(), n.lifecycleWarnings()) {
		n.log.Warn(w)
	}
}

// releaseDataDir unlocks the data directory once nothing uses it. A new node must not start on
// it while a run or a write of this one is still in progress.
func (n *Node) releaseDataDir(killed bool) {
	if s := n.raft.Store; s != nil && !s.Closed() {
		n.log.Error("raft log write is blocked; data directory stays locked until the process exits")
		return
	}
	if idle := n.sessions.Runs.Idle(); !killed && !syncutil.IsClosed(idle) {
		n.log.Warn("runs are outstanding: the data directory stays locked until they return", "runs", len(n.Runs()))
		go func() {
			<-idle
			n.dataDir.Release()
		}()
		return
	}
	n.dataDir.Release()
}

// openStorage opens the log and the snapshots.
func (n *Node) openStorage(context.Context) (err error) {
	if n.raft.Store, err = raftstore.Open(n.dataDir, n.ident.ClusterID() != "", n.cfg.hooks, n.fail); err != nil {
		return err
	}
	if n.raft.Snapshots, err = raftstore.OpenSnapshots(n.dataDir, n.cfg.hooks, n.log, &n.snapshots); err != nil {
		return errors.Join(err, n.raft.Store.Close())
	}
	return nil
}

func (n *Node) closeStorage() error { return n.raft.Store.Close() }

// startRaft starts raft, if the node's standing allows it.
func (n *Node) startRaft(context.Context) error {
	if !n.standing().RunsRaft() {
		return nil
	}
	return n.raft.Start()
}

// applied runs on the apply goroutine after each entry.
func (n *Node) applied(o *fsm.Outcome) {
	if run := n.raft.Instance.Load(); run != nil {
		run.Transport.WakeNotifier()
	}
	n.sessions.Applied(o)
	n.metrics.applied(o)
	n.logMarks(o)
	for _, e := range o.Events {
		if e.Type == fsm.EventLeaderChanged { // raft does not report a new term of the same leader
			n.raft.Changes.Send()
		}
	}
}

// logMarks logs the drains and cordons that other nodes apply to this instance.
func (n *Node) logMarks(o *fsm.Outcome) {
	for _, e := range o.Events {
		if e.Who.InstanceID != n.ident.InstanceID || e.Note.By == n.ident.ID {
			continue
		}
		switch e.Type {
		case fsm.EventInstanceDraining, fsm.EventInstanceUndrained, fsm.EventInstanceCordoned, fsm.EventInstanceUncordoned:
			n.log.Info("drain or cordon of this instance changed", "what", e.Type.String(), "by", e.Note.By, "reason", e.Note.Reason)
		}
	}
}

// fail stops the node with err. Only the first error is kept. It never blocks.
func (n *Node) fail(err error) { n.life.Fail(err) }

// Healthy returns nil unless the node has failed or stopped, or its peers cannot reach it because
// the machine has lost its address.
func (n *Node) Healthy() error {
	if err := n.addressErr(); err != nil && len(n.raft.Servers()) != 1 {
		return cmp.Or(n.stopErr(), err)
	}
	return n.stopErr()
}

// stopErr returns nil unless the node has failed or stopped.
func (n *Node) stopErr() error { return n.life.Err() }

// Addr returns the bound host:port, or "" until Run has bound it.
func (n *Node) Addr() string {
	if t := n.trans.Load(); t != nil {
		return t.Addr()
	}
	return ""
}

func (n *Node) advertised() string {
	if t := n.trans.Load(); t != nil {
		return t.AdvertiseAddr()
	}
	return ""
}

// ID returns the node ID.
func (n *Node) ID() string { return n.ident.ID }

// InstanceID identifies this start of the node. It has the form host:pid:uuid.
func (n *Node) InstanceID() string { return n.ident.InstanceID }

// Boot returns the boot number, which increases with each start of the node.
func (n *Node) Boot() uint64 { return n.ident.Boot() }

// Nonce returns the random value that identifies this start in handshakes.
func (n *Node) Nonce() string { return n.ident.Nonce }

// ClusterID returns the cluster ID, or "" until the node belongs to a cluster. It changes at an
// automatic recovery.
func (n *Node) ClusterID() string { return n.ident.ClusterID() }

// DataDir returns the path of the data directory.
func (n *Node) DataDir() string { return n.cfg.DataDir }

// catchSIGPIPE keeps a closed log pipe from killing the process. A node on a
// simulated network may be in a synctest bubble, where signals cannot be used.
func (n *Node) catchSIGPIPE() {
	if n.cfg.Network == transport.OS() && n.log.Handler() != slog.DiscardHandler {
		asynclog.CatchSIGPIPE()
	}
}
