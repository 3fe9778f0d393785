//go:build linux

package main

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/load"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

const (
	leasesLost = "leases lost"
	stillDown  = "workloads down at the end"
)

// clientsIdle measures the servers of idle clients, and then pauses them for a fifth of the TTL.
func clientsIdle(ctx context.Context, m *members, t *table) error {
	groups := m.processes()
	u, err := m.meter(ctx, groups, m.idle, "", m.leaderFirst)
	if err != nil {
		return err
	}
	var resident float64
	for _, pid := range slices.Concat(groups[1:]...) {
		mb, err := localcluster.ResidentMB(pid)
		if err != nil {
			return err
		}
		resident += mb
	}
	t.add(m.product.name, "idle server CPU, %", 100*u.allServers())
	t.add(m.product.name, "idle client CPU, %", 100*u.client)
	t.add(m.product.name, "server RSS, MB", resident)
	if err := m.pause(ctx, m.clientTTL/5); err != nil {
		return err
	}
	return m.addLosses(ctx, t)
}

// clientsRestart restarts the servers one by one, beginning with the leader.
func clientsRestart(ctx context.Context, m *members, t *table) error {
	for _, s := range m.leaderFirst {
		if err := m.restart(s); err != nil {
			return err
		}
		ready, cancel := context.WithTimeout(ctx, recoveryLimit)
		err := m.connect(ready, s)
		cancel()
		if err != nil {
			return err
		}
		s.disconnect()
		if err := syncutil.Sleep(ctx, m.clientTTL/5); err != nil {
			return err
		}
	}
	return m.addLosses(ctx, t)
}

// addLosses waits until every session has been renewed or has ended, and counts the workloads
// that have stopped.
func (m *members) addLosses(ctx context.Context, t *table) error {
	err := syncutil.Sleep(ctx, m.clientTTL+time.Second) // etcd's client checks once a second
	t.add(m.product.name, leasesLost, float64(m.ledger.tally().stopped))
	t.add(m.product.name, stillDown, float64(m.down()))
	return err
}

// clientsOutage returns a measurement of the recovery from an outage of one and a half TTLs.
func clientsOutage(outage func(*cluster, context.Context, time.Duration) error) func(context.Context, *members, *table) error {
	return func(ctx context.Context, m *members, t *table) error {
		if err := outage(m.cluster, ctx, m.clientTTL*3/2); err != nil {
			return err
		}
		ended, down := time.Now(), m.workloads
		err := m.await(ctx, func() bool {
			down = m.down()
			return down == 0
		})
		t.add(m.product.name, "recovery, s", time.Since(ended).Seconds())
		t.add(m.product.name, leasesLost, float64(m.ledger.tally().stopped))
		t.add(m.product.name, stillDown, float64(down))
		return err
	}
}

// pause stops all servers for d.
func (c *cluster) pause(ctx context.Context, d time.Duration) error {
	signal := func(sig syscall.Signal) (err error) {
		for _, s := range c.servers {
			err = errors.Join(err, s.Cmd.Process.Signal(sig))
		}
		return err
	}
	return errors.Join(signal(syscall.SIGSTOP), syncutil.Sleep(ctx, d), signal(syscall.SIGCONT))
}

// crash kills all servers, and starts them again after d without waiting for them.
func (c *cluster) crash(ctx context.Context, d time.Duration) error {
	for _, s := range c.servers {
		c.kill(s)
	}
	if err := syncutil.Sleep(ctx, d); err != nil {
		return err
	}
	return c.launch(c.servers...)
}

// clientsDeploy replaces up to 100 clients. Each new one starts before an old one stops.
func clientsDeploy(ctx context.Context, m *members, t *table) error {
	for i := range min(100, m.clients) {
		m.add(ctx)
		if err := syncutil.Sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
		m.stops[i]()
	}
	if err := syncutil.Sleep(ctx, m.clientTTL/5); err != nil { // until the last one has stopped
		return err
	}
	err := m.await(ctx, m.balanced)
	gaps := m.ledger.tally().gaps
	t.add(m.product.name, "gap P50, ms", load.MS(load.Quantile(gaps, 0.5)))
	t.add(m.product.name, "gap P99, ms", load.MS(load.Quantile(gaps, 0.99)))
	t.add(m.product.name, "moves", float64(len(gaps)))
	t.add(m.product.name, stillDown, float64(m.down()))
	return err
}
