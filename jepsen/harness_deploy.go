package jepsen

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
)

var _ platform = (*chamber)(nil)

// deploys reports whether replicas come and go under these plagues.
func deploys(plagues []FaultSet) bool { return needs(plagues, verbDeploy) }

// orchestrated reports whether the torture needs an orchestrator.
func (t *Torture) orchestrated() bool { return t.Ephemeral || deploys(t.Plagues) }

// finishDeploy waits until the deployment is back at its initial size, and reports whether it is.
func (c *chamber) finishDeploy() bool {
	if c.orchestrator == nil {
		return true
	}
	c.t.say("healed: completing the deploy")
	for _, n := range c.present() { // the orchestrator restarts nothing that is down
		if err := c.Start(n, false); err != nil {
			c.r.Notef(n, "start: %v", err)
		}
	}
	counts, err := c.orchestrator.Finish(time.Duration(c.t.Nodes) * 2 * c.leaveBound())
	c.r.Notef("", "orchestrator: %+v", counts)
	if err != nil {
		c.r.Found(CheckRecovery, "%v\n%s", err, c.lastLines())
	}
	return err == nil
}

// checkOneCluster records a finding if the nodes are of different clusters.
func (c *chamber) checkOneCluster(ctx context.Context) {
	clusters := map[string]string{}
	for _, n := range c.present() {
		if s, err := c.API(n).Status(ctx); err == nil && s.ClusterID != "" {
			clusters[s.ClusterID] = n
		}
	}
	if len(clusters) > 1 {
		c.r.Found(CheckRecovery, "there are %d clusters: %v", len(clusters), clusters)
	}
}

// Provision implements platform.
func (c *chamber) Provision(host, id string) error {
	c.Processes.mu.Lock()
	c.procs[host].id = id
	c.Processes.mu.Unlock()
	dir := filepath.Join(c.dir, host) // it may be a mount point
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

// Supervise implements platform.
func (c *chamber) Supervise(host string, on bool) {
	c.Processes.mu.Lock()
	defer c.Processes.mu.Unlock()
	c.procs[host].vacant = !on
}

// Terminate implements platform.
func (c *chamber) Terminate(host string) { c.leave(host) }

// Decommission implements platform.
func (c *chamber) Decommission(ctx context.Context, host string) error {
	c.Processes.mu.Lock()
	c.procs[host].wanted = false
	c.Processes.mu.Unlock()
	c.Resume(host)
	if err := c.API(host).do(ctx, http.MethodPost, "/v1/leave", nil, nil, nil); err != nil {
		return err
	}
	for c.Up(host) {
		if !sleep(ctx, 10*time.Millisecond) {
			return fmt.Errorf("it has left and still runs: %w", context.Cause(ctx))
		}
	}
	return nil
}

// RemoveMember implements platform.
func (c *chamber) RemoveMember(ctx context.Context, via, id string) error {
	return c.API(via).do(ctx, http.MethodDelete, "/v1/members/"+id, nil, nil, nil)
}

// Ready implements platform.
func (c *chamber) Ready(ctx context.Context, host string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := c.API(host).Get(ctx, "/readyz", nil)
	return err == nil
}

// Voters implements platform.
func (c *chamber) Voters(ctx context.Context, host string) (ids []string) {
	ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	var all api.Members
	if c.API(host).do(ctx, http.MethodGet, "/v1/members", nil, nil, &all) != nil {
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
