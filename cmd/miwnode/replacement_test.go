package main

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/soak"
)

// verifyAvailable is verify for a deployment that must never lose its quorum.
//
// A stopped replica never returns here. So if the live replicas had ever lacked a
// majority of the voters, no later write could have committed in the same cluster
// and generation, which verify checks. What remains is the length of an outage:
// one election with a split vote, or less than the session TTL on a busy machine.
func (d *deployment) verifyAvailable() {
	d.t.Helper()
	d.verify()
	if limit := soak.Limit(3*time.Second, 9*time.Second); d.writer.slowest > limit {
		d.t.Errorf("a write took %v, want at most %v", d.writer.slowest, limit)
	}
}

// roll replaces n replicas, oldest first. Only /readyz paces it, except that every
// second round waits for the old replicas to exit, as some orchestrators do.
func (d *deployment) roll(n, surge int, s syscall.Signal) {
	d.t.Helper()
	batch := max(surge, 1)
	var exits []func()
	for round := range n / batch {
		old := d.replicas[:batch]
		d.add(surge)
		wait := d.stop(s, old...)
		if exits = append(exits, wait); round%2 == 1 {
			wait()
		}
		d.add(batch - surge)
	}
	for _, wait := range exits {
		wait()
	}
}

// After three replacements no node that received the worker's code is left.
func TestProcess_RollingReplacement(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		ephemeral bool
		signal    syscall.Signal
		surge     int
		count     int // of replacements; a soak run makes 30 in every case
	}{
		{false, syscall.SIGTERM, 0, 3},
		{false, syscall.SIGTERM, 1, 4},
		{false, syscall.SIGTERM, 3, 3},
		{false, syscall.SIGKILL, 0, 0},
		{false, syscall.SIGKILL, 1, 3},
		{true, syscall.SIGTERM, 0, 3},
		{true, syscall.SIGTERM, 1, 3},
		{true, syscall.SIGTERM, 3, 6},
		{true, syscall.SIGKILL, 0, 3},
		{true, syscall.SIGKILL, 1, 0},
	} {
		t.Run(fmt.Sprintf("ephemeral=%t,%v,surge=%d", c.ephemeral, c.signal, c.surge), func(t *testing.T) {
			if soak.Enabled() {
				c.count = 30
			} else if c.count == 0 {
				t.Skip("runs with MIW_SOAK=1")
			}
			t.Parallel()
			d := newDeployment(t, fmt.Sprint("--ephemeral=", c.ephemeral), "--bootstrap-grant-delay=0s")
			d.begin()
			d.roll(c.count, c.surge, c.signal)
			d.awaitVoters(d.replicas)
			d.verifyAvailable()
		})
	}
}

// Scaling down stops the oldest replicas, which hold the votes and the work.
func TestProcess_EphemeralScaling(t *testing.T) {
	t.Parallel()
	d := newDeployment(t, "--ephemeral", "--bootstrap-grant-delay=0s")
	d.begin()
	for _, size := range []int{7, 3, 1, 3} {
		if surplus := len(d.replicas) - size; surplus > 0 {
			d.stop(syscall.SIGTERM, d.replicas[:surplus]...)()
		} else {
			d.add(-surplus)
		}
		d.awaitWork()
	}
	d.awaitVoters(d.replicas)
	d.verifyAvailable()

	// At zero the state is gone, worker included. The record of runs is not, so
	// awaitWork checks that the new cluster's tokens are above the old one's.
	cluster, token := d.cluster.ClusterID, d.writer.lease.Token
	d.stop(syscall.SIGTERM, d.replicas...)()
	d.begin()
	if d.cluster.ClusterID == cluster || d.writer.lease.Token <= token {
		t.Errorf("cluster %s with token %d follows cluster %s with token %d", d.cluster.ClusterID, d.writer.lease.Token, cluster, token)
	}
	d.verifyAvailable()
}

// Three persistent nodes all keep their votes, so any two of them are a quorum.
func TestProcess_StopAllStartTwo(t *testing.T) {
	t.Parallel()
	for _, order := range []string{"at_once", "one_by_one"} {
		t.Run(order, func(t *testing.T) {
			t.Parallel()
			// The position in the order of stopping of the node that stays down.
			absent := []int{2, 1, 0}
			if !soak.Enabled() {
				absent = absent[:1]
			}
			d := newDeployment(t, "--session-ttl", "5s", "--renew-interval", "500ms")
			d.begin()
			for _, i := range absent {
				all := d.replicas
				if order == "at_once" {
					d.stop(syscall.SIGTERM, all...)()
				} else {
					for _, p := range all {
						d.stop(syscall.SIGTERM, p)()
					}
				}
				d.restart(slices.Delete(slices.Clone(all), i, i+1)...)
				d.awaitVoters(all)
				d.awaitWork()
				d.restart(all[i])
			}
			d.verify()
		})
	}
}
