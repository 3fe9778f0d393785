//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/load"
)

const (
	probeInterval = 5 * time.Millisecond
	probeTimeout  = 250 * time.Millisecond
)

// probes numbers the keys of probe.
var probes atomic.Int64

// probe starts a write every probeInterval until ctx is done, through each of conns in turn.
// It does not wait for earlier writes, so a request that a server has lost delays nothing.
// It calls succeeded, concurrently, after each write that succeeds.
func probe(ctx context.Context, conns []conn, succeeded func()) {
	var wg sync.WaitGroup
	defer wg.Wait()
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for i := 0; ctx.Err() == nil; i++ {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
			defer cancel()
			if conns[i%len(conns)].write(ctx, "probe/"+strconv.FormatInt(probes.Add(1), 10)) == nil {
				succeeded()
			}
		})
		<-tick.C
	}
}

func leaderKill(ctx context.Context, c *cluster, t *table) error {
	servers, err := c.start(ctx)
	if err != nil {
		return err
	}
	survivors := []conn{servers[1].conn, servers[2].conn}
	// The random length keeps the kill out of step with the heartbeats.
	warmUp, cancel := context.WithTimeout(ctx, time.Second+rand.N(time.Second))
	defer cancel()
	probe(warmUp, survivors, func() {})
	if leads, err := servers[0].conn.leads(ctx); !leads {
		return cmp.Or(err, errors.New("the leader changed before it was killed"))
	}
	servers[0].disconnect()

	outage, end := context.WithCancel(ctx)
	defer end()
	var first sync.Once
	killed := c.kill(servers[0])
	probe(outage, survivors, func() {
		first.Do(func() { t.add(c.product.name, "time, ms", load.MS(time.Since(killed))) })
		end()
	})
	if ctx.Err() != nil {
		return fmt.Errorf("no write succeeded: %w", ctx.Err())
	}
	return nil
}

const singletonKey = "singleton"

// deploy restarts the servers one by one. Each belongs to a replica that contends for a
// singleton: miwnode's is the server's process, and etcd's is a client of the server, which
// stops before it and starts after it.
func deploy(ctx context.Context, c *cluster, t *table) error {
	if _, err := c.start(ctx); err != nil {
		return err
	}
	contenders := make([]func() error, len(c.servers))
	for i, s := range c.servers {
		contenders[i] = c.contend(ctx, s)
	}
	if err := syncutil.Sleep(ctx, time.Second); err != nil {
		return err
	}
	var stall time.Duration
	for i, s := range c.servers {
		longest, err := longestStall(ctx, []conn{c.servers[(i+1)%3].conn, c.servers[(i+2)%3].conn}, func() error {
			if err := contenders[i](); err != nil {
				return err
			}
			s.disconnect()
			if err := c.restart(s); err != nil {
				return err
			}
			if err := c.connect(ctx, s); err != nil {
				return err
			}
			contenders[i] = c.contend(ctx, s)
			return syncutil.Sleep(ctx, time.Second)
		})
		if err != nil {
			return err
		}
		stall = max(stall, longest)
	}
	terms, err := readTerms(c.servers)
	if err != nil {
		return err
	}
	gaps, err := gapsBetween(terms)
	if err != nil {
		return err
	}
	for _, gap := range gaps { // too few for a median of their own
		t.add(c.product.name, "gap, ms", load.MS(gap))
	}
	t.add(c.product.name, "longest gap, ms", load.MS(slices.Max(gaps)))
	t.add(c.product.name, "longest write stall, ms", load.MS(stall))
	return nil
}

// contend runs the singleton through s until stop is called, unless s does that itself.
func (c *cluster) contend(ctx context.Context, s *server) (stop func() error) {
	if c.product.name == "miwnode" {
		return func() error { return nil }
	}
	running, cancel := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func(conn conn) {
		unlock, err := conn.lock(running, singletonKey)
		if err == nil {
			err = errors.Join(recordTerm(s.Dir, running.Done()), unlock(ctx))
		} else if running.Err() != nil {
			err = nil
		}
		done <- err
	}(s.conn)
	return func() error {
		cancel()
		// Stopping the server during the handover would add its outage to the gap.
		return errors.Join(<-done, syncutil.Sleep(ctx, 200*time.Millisecond))
	}
}

// longestStall probes conns during action, and returns the longest time without a successful write.
func longestStall(ctx context.Context, conns []conn, action func() error) (time.Duration, error) {
	var mu sync.Mutex
	var longest time.Duration
	last := time.Now()
	mark := func() {
		mu.Lock()
		defer mu.Unlock()
		now := time.Now()
		longest, last = max(longest, now.Sub(last)), now
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { probe(ctx, conns, mark) })
	err := action()
	mark()
	cancel()
	wg.Wait()
	return longest, err
}
