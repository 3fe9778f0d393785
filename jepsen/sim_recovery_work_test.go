package jepsen_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/node"
)

// The holders of leases in TestSimRecovery: the singleton and the clients. They run in a bubble.

const (
	checkpointInterval = 3 * time.Second
	clientInterval     = 2 * time.Second
)

// clusterProgress is what the holders have achieved in one generation of a cluster.
type clusterProgress struct {
	saved, renewed time.Duration // when the last confirmed checkpoint and keep-alive were sent
}

// checkpointTime decodes a checkpoint. It returns 0 if there is none.
func checkpointTime(value []byte) time.Duration {
	d, _ := time.ParseDuration(string(value))
	return d
}

// progressOf returns the progress of a cluster, and starts its client at the first call. The caller
// holds s.mu.
func (s *recoverySim) progressOf(cluster string) *clusterProgress {
	if s.progress[cluster] == nil {
		s.progress[cluster], s.latest = &clusterProgress{}, cluster
		c := &generationClient{sim: s, process: &processRecord{name: "the client of " + shortCluster(cluster), cluster: cluster}}
		s.wg.Go(c.run)
	}
	return s.progress[cluster]
}

// saveCheckpoints records the checkpoint that a run finds, and then writes the time until the run ends.
func (s *recoverySim) saveCheckpoints(ctx context.Context, lease *coord.Lease, run *runRecord) {
	value, err := lease.LastCheckpoint(ctx)
	var progress *clusterProgress
	s.locked(func() {
		if err != nil || run.process.end != notYet || s.finished {
			return
		}
		cluster := run.process.cluster
		progress = s.progressOf(cluster)
		read := checkpointRead{run, timedCheckpoint{cluster, checkpointTime(value)}, []timedCheckpoint{{cluster, progress.saved}}}
		for _, p := range s.pods {
			read.survived = append(read.survived, p.applied)
		}
		s.records.reads = append(s.records.reads, read)
	})
	for progress != nil {
		if at := s.now(); lease.Checkpoint(ctx, []byte(at.String())) == nil {
			s.locked(func() { progress.saved = max(progress.saved, at) })
		}
		select {
		case <-ctx.Done():
			return
		case <-lease.Draining():
			return
		case <-time.After(checkpointInterval):
		}
	}
}

// generationClient holds a key whenever one generation grants it. It reaches the leaders of that
// generation across all partitions, listed or not, and never learns of another generation.
type generationClient struct {
	sim     *recoverySim
	process *processRecord
	session string
	held    *runRecord // the latest grant of the session
}

func (c *generationClient) run() {
	for finished := false; !finished; time.Sleep(clientInterval) {
		var leaders []*node.Node
		c.sim.locked(func() {
			finished = c.sim.finished
			for _, p := range c.sim.pods {
				if !finished && p.running() && p.status.Role == node.RoleLeader && p.node.ClusterID() == c.process.cluster {
					leaders = append(leaders, p.node)
				}
			}
		})
		if len(leaders) > 0 {
			c.renew(leaders[rand.N(len(leaders))])
		}
	}
}

// renew opens a session and asks for the key if necessary, and then sends a keep-alive.
func (c *generationClient) renew(n *node.Node) {
	ctx, cancel := context.WithTimeout(context.Background(), clientInterval)
	defer cancel()
	s := c.sim
	if c.session == "" {
		c.session, c.held = fmt.Sprintf("%032x", rand.Uint64()), nil
		// The keep-alive shows the outcome of this command and the next.
		_, _ = n.Submit(ctx, &fsm.OpenSession{SessionId: c.session, TtlMs: s.settings.clientTTL.Milliseconds(), Name: "client"})
	}
	if c.held == nil && !n.View().Waiting("client", c.session, "") {
		_, _ = n.Submit(ctx, &fsm.Acquire{Key: "client", SessionId: c.session, Wait: true})
	}
	sent := s.now()
	response, err := n.KeepAlive(ctx, c.session)
	leases := slices.Collect(n.View().SessionLeases(c.session))
	i := slices.IndexFunc(leases, func(l *fsm.Lease) bool { return l.State == fsm.Held })
	switch {
	case fsm.CodeOf(err) == fsm.CodeSessionExpired:
		c.session = ""
	case err != nil:
	case i >= 0:
		s.locked(func() {
			if c.held == nil {
				c.held = &runRecord{process: c.process, token: leases[i].Token, start: s.now()}
				s.records.clientRuns = append(s.records.clientRuns, c.held)
				s.notef("%s holds token %d", c.process.name, c.held.token)
			}
			c.held.end, s.progress[c.process.cluster].renewed = sent+response.TrustedFor, sent
		})
	case c.held != nil || len(leases) > 0: // the lease is revoked
		if c.held != nil {
			s.locked(func() { c.held.end = min(c.held.end, s.now()) })
		}
		_, _ = n.Submit(ctx, &fsm.CloseSession{SessionId: c.session, Reason: fsmpb.EndReason_END_REASON_CLOSED}) // the next keep-alive shows the outcome
	}
}
