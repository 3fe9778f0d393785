//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/load"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// usage is CPU time per elapsed time, so 1 is a whole core.
type usage struct {
	servers []float64 // by index, with their descendants
	client  float64   // this process
}

func (u usage) allServers() (sum float64) {
	for _, share := range u.servers {
		sum += share
	}
	return sum
}

// processes returns the ID of this process, and then those of each server with its descendants.
// Finding them in a large fleet takes too long to be done under load.
func (c *cluster) processes() [][]int {
	groups := [][]int{{os.Getpid()}}
	for _, s := range c.servers {
		groups = append(groups, append(localcluster.Descendants(s.PID()), s.PID()))
	}
	return groups
}

// meter measures for d the CPU use of groups, which come from processes. With -profile, it also
// profiles this process and the servers in profiled, under names that contain phase.
func (c *cluster) meter(ctx context.Context, groups [][]int, d time.Duration, phase string, profiled []*server) (u usage, err error) {
	if c.profiles != "" {
		finish := c.startProfiles(ctx, filepath.Join(c.profiles, c.name+phase), profiled)
		defer func() { err = errors.Join(err, finish()) }()
	}
	shares, err := localcluster.CPUShares(ctx, d, groups...)
	if err != nil {
		return u, err
	}
	return usage{client: shares[0], servers: shares[1:]}, nil
}

// startProfiles starts CPU profiles of this process and of servers, of which the first is the
// leader. finish writes them to files whose names begin with prefix.
func (c *cluster) startProfiles(ctx context.Context, prefix string, servers []*server) (finish func() error) {
	signal := func(sig os.Signal) {
		for _, s := range servers {
			_ = s.Cmd.Process.Signal(sig) // the measurement fails if it has exited
		}
	}
	signal(syscall.SIGUSR1)
	stop := startProfile(prefix + "-client.pprof")
	return func() error {
		signal(syscall.SIGUSR2)
		stop()
		for i, s := range servers {
			name := prefix + "-leader.pprof"
			if i > 0 {
				name = fmt.Sprintf("%s-follower%d.pprof", prefix, i)
			}
			var data []byte
			err := localcluster.Retry(ctx, func(context.Context) (err error) {
				data, err = os.ReadFile(s.profile())
				return err
			})
			if err == nil {
				err = errors.Join(os.Remove(s.profile()), os.WriteFile(name, data, 0o666))
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
}

// repeat calls each operation in a loop of its own, and meters the part after the warm-up.
func (c *cluster) repeat(ctx context.Context, phase string, profiled []*server, ops ...operation) (load.Row, usage, error) {
	var u usage
	groups, metered := c.processes(), make(chan error)
	go func() {
		err := syncutil.Sleep(ctx, c.duration/5) // the warm-up of load.Repeat
		if err == nil {
			u, err = c.meter(ctx, groups, c.duration, phase, profiled)
		}
		metered <- err
	}()
	row, err := load.Repeat(ctx, c.duration, len(ops), func(ctx context.Context, caller int) error { return ops[caller](ctx) })
	if err = errors.Join(err, <-metered); err == nil && row.PerS == 0 {
		err = errors.New("no operation completed: raise -duration")
	}
	return row, u, err
}
