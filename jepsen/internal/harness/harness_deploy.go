package harness

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

var _ platform = (*harness)(nil)

// deploys reports whether any of the sets adds or removes replicas.
func deploys(sets []FaultSet) bool { return needs(sets, verbDeploy) }

// finishDeploy waits until the deployment is back at its initial size, and reports whether it is.
func (h *harness) finishDeploy() bool {
	if h.orchestrator == nil {
		return true
	}
	h.t.setStage("faults healed, completing the deploy")
	for _, n := range h.present() { // the orchestrator does not restart nodes that are down
		if err := h.Start(n, false); err != nil {
			h.r.Notef(n, "start: %v", err)
		}
	}
	// The deployment may have grown to all hosts, and two operations may be pending.
	counts, err := h.orchestrator.Finish(time.Duration(len(h.Nodes())) * 2 * h.leaveBound())
	h.r.Notef("", "orchestrator: %+v", counts)
	if err != nil {
		h.r.Found(CheckRecovery, "%v\n%s", err, h.lastLines())
	}
	return err == nil
}

// checkOneCluster records a finding if the nodes belong to different clusters.
func (h *harness) checkOneCluster(ctx context.Context) {
	clusters := map[string]string{}
	for _, n := range h.present() {
		if s, err := h.API(n).Status(ctx); err == nil && s.ClusterID != "" {
			clusters[s.ClusterID] = n
		}
	}
	if len(clusters) > 1 {
		h.r.Found(CheckRecovery, "there are %d clusters: %v", len(clusters), clusters)
	}
}

// Provision implements platform.
func (h *harness) Provision(host, id string) error {
	h.Processes.mu.Lock()
	h.procs[host].id = id
	h.Processes.mu.Unlock()
	dir := filepath.Join(h.dir, host) // it may be a mount point
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

// Supervise implements platform.
func (h *harness) Supervise(host string, on bool) {
	h.Processes.mu.Lock()
	defer h.Processes.mu.Unlock()
	h.procs[host].vacant = !on
}

// Terminate implements platform.
func (h *harness) Terminate(host string) { <-h.beginLeave(host) }

// Decommission implements platform.
func (h *harness) Decommission(ctx context.Context, host string) error {
	h.Processes.mu.Lock()
	h.procs[host].wanted = false
	h.Processes.mu.Unlock()
	h.Resume(host)
	if err := h.API(host).do(ctx, http.MethodPost, "/v1/leave", nil, nil, nil); err != nil {
		return err
	}
	for h.Up(host) {
		if !sleep(ctx, 10*time.Millisecond) {
			return fmt.Errorf("node left the cluster but is still running: %w", context.Cause(ctx))
		}
	}
	return nil
}

// RemoveMember implements platform.
func (h *harness) RemoveMember(ctx context.Context, via, id string) error {
	return h.API(via).do(ctx, http.MethodDelete, "/v1/members/"+id, nil, nil, nil)
}

// Ready implements platform.
func (h *harness) Ready(ctx context.Context, host string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := h.API(host).Get(ctx, "/readyz", nil)
	return err == nil
}

// Voters implements platform.
func (h *harness) Voters(ctx context.Context, host string) (ids []string) {
	ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	var all wire.Members
	if h.API(host).do(ctx, http.MethodGet, "/v1/members", nil, nil, &all) != nil {
		return nil
	}
	for _, m := range all.Members {
		if m.Voter {
			ids = append(ids, m.NodeID)
		}
	}
	return ids
}

// present returns the nodes that are not vacant.
func (p *Processes) present() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.names), func(n string) bool { return p.procs[n].vacant })
}

// nodeID returns the ID of the replica on a host, or fsm.ErrNotFound if it is vacant.
func (p *Processes) nodeID(host string) (string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.procs[host].vacant {
		return "", fsm.ErrNotFound
	}
	return p.procs[host].id, nil
}
