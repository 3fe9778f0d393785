//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

const (
	busyQuota   = 0.25 // of a core, for each replica
	busySeconds = 25
	freezeAfter = 8 // seconds of load
)

func busy(ctx context.Context, c *cluster, t *table) error { return busyRounds(ctx, c, false, t) }

func busyFreeze(ctx context.Context, c *cluster, t *table) error { return busyRounds(ctx, c, true, t) }

// busyRounds runs one round for each number of goroutines, each on a cluster of its own.
func busyRounds(ctx context.Context, c *cluster, freeze bool, t *table) error {
	limits, err := localcluster.NewCPULimits(c.dir)
	if err != nil {
		return fmt.Errorf("%w: %w", errSkipped, err)
	}
	limits.Priority = true
	p := product{name: c.product.name, command: miwnodeCommand}
	if p.name == "etcd" {
		if _, err := c.start(ctx); err != nil {
			return err
		}
		p.command = func(_ *cluster, cfg serverConfig) *exec.Cmd {
			cfg.Client = c.servers[cfg.Index].Client
			return childCommand(roleBusyEtcd, cfg)
		}
	}
	for _, n := range c.goroutines {
		replicas, err := c.newCluster(p, fmt.Sprint(c.name, "-", n), roleBusyMiwnode)
		if err != nil {
			return err
		}
		if err := replicas.close(busyRound(ctx, replicas, limits, n, freeze, t)); err != nil {
			return err
		}
	}
	return nil
}

func busyRound(ctx context.Context, c *cluster, limits *localcluster.CPULimits, goroutines int, freeze bool, t *table) error {
	if err := c.launch(c.servers...); err != nil {
		return err
	}
	if err := localcluster.Retry(ctx, func(context.Context) error { return checkFirstTerms(c.servers) }); err != nil {
		return err
	}
	_ = syncutil.Sleep(ctx, time.Second) // for the rest of the startup; the last Sleep reports an error
	var groups [][]int
	for _, s := range c.servers {
		groups = append(groups, append(localcluster.Descendants(s.PID()), s.PID()))
		if err := errors.Join(c.cleanUpAfter(s), limits.Set(strconv.Itoa(s.Index), s.PID(), busyQuota), localcluster.SetBusy(c.path(""), s.PID(), goroutines)); err != nil {
			return err
		}
	}
	used, seconds := make([]float64, len(groups)), 0.0
	var interrupted error // expected only if a replica has exited
	running := slices.Clone(c.servers)
	for ; seconds < busySeconds && checkFirstTerms(running) == nil; seconds++ {
		if freeze && seconds == freezeAfter {
			i, err := freezeLeader(ctx, c)
			if err != nil {
				return err
			}
			running, groups, used = slices.Delete(running, i, i+1), slices.Delete(groups, i, i+1), slices.Delete(used, i, i+1)
		}
		var shares []float64
		if shares, interrupted = localcluster.CPUShares(ctx, time.Second, groups...); interrupted != nil {
			break
		}
		for i, share := range shares {
			used[i] += share
		}
	}
	var err error
	for _, s := range c.servers {
		err = errors.Join(err, localcluster.SetBusy(c.path(""), s.PID(), 0))
	}
	// A replica may learn of a loss only from its next keep-alive.
	if err := errors.Join(err, limits.RemoveAll(), syncutil.Sleep(ctx, sessionTTL/2)); err != nil {
		return err
	}
	kept := 0.0
	if checkFirstTerms(running) == nil {
		kept, err = 1, interrupted
	}
	t.add(c.product.name, fmt.Sprint(goroutines, " goroutines: ", allKept), kept)
	t.add(c.product.name, fmt.Sprint(goroutines, " goroutines: ", received), 100*slices.Min(used)/max(seconds, 1)/busyQuota)
	return err
}

// freezeLeader stops the leader's process, and returns its index.
func freezeLeader(ctx context.Context, c *cluster) (int, error) {
	leader, _, err := fleetRoles(ctx, c)
	if err != nil {
		return 0, err
	}
	return leader.Index, leader.Cmd.Process.Signal(syscall.SIGSTOP)
}

// checkFirstTerms returns nil if every replica holds the first lease that it acquired.
func checkFirstTerms(replicas []*server) error {
	for _, s := range replicas {
		terms, err := readTerms([]*server{s})
		if len(terms) != 1 || terms[0].end != math.MaxInt64 || syncutil.IsClosed(s.Exited()) {
			return errors.Join(err, fmt.Errorf("replica %d does not hold its lease", s.Index))
		}
	}
	return nil
}

// serveBusyMiwnode runs an application that embeds a node and has a singleton of its own.
func serveBusyMiwnode(ctx context.Context, cfg serverConfig) error {
	go localcluster.ServeBusy(filepath.Dir(cfg.Dir))
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		return err
	}
	app.Singleton(fmt.Sprint("busy-", cfg.Index), func(ctx context.Context, _ *miwnode.Lease) error { return recordTerm(cfg.Dir, ctx.Done()) })
	return app.Run(ctx)
}

// serveBusyEtcd runs an application that holds a lock of its own in etcd.
func serveBusyEtcd(ctx context.Context, cfg serverConfig) error {
	go localcluster.ServeBusy(filepath.Dir(cfg.Dir))
	c, err := dialEtcd(ctx, cfg)
	if err != nil {
		return err
	}
	if _, err := c.lock(ctx, cfg.Dir); err != nil {
		return err
	}
	return recordTerm(cfg.Dir, c.(*etcdConn).session.Done())
}
