//go:build linux

package main

import (
	"context"
	"strconv"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/load"
)

// benchCase is one measurement.
type benchCase struct {
	name, about string
	except      []string // the products that it does not apply to
	embedded    string   // the role of the application that embeds miwnode, or "" for miwnode start
	ownRounds   bool     // run is called once, and makes the rounds itself
	// run measures a cluster that has not been started, and adds the figures to t.
	run func(ctx context.Context, c *cluster, t *table) error
}

var (
	notNATS     = []string{"nats"}
	onlyMiwnode = []string{"etcd", "nats"}
)

// allCases must not use the name of a cell of "miwnode bench", so that one name means one figure.
var allCases = []benchCase{
	{name: "http", about: "acquire and release through the client library, 128 callers on three servers", run: pairs(spread, conn.lock)},
	{name: "http-bare", about: "acquire and release with one request each, 128 callers on three servers", run: pairs(spread, conn.bareLock)},
	{name: "http-leader", about: "like http, 1 caller on the leader", run: pairs(onLeader, conn.lock)},
	{name: "http-follower", about: "like http, 1 caller on a follower", run: pairs(onFollower, conn.lock)},
	{name: "http-renewals", about: "keep-alives of 128 sessions on the leader", except: notNATS, run: renewals},
	{name: "http-handover", about: "from a release on one follower until a waiter on the other holds the key", except: notNATS, run: handover},
	{name: "exec", about: "a new process takes a lock on the leader and runs true", except: notNATS, run: execTrue},
	{name: "leader-kill", about: "from SIGKILL of the leader until the next write", run: leaderKill},
	{name: "deploy", about: "a singleton and a writer while the servers restart one by one", except: notNATS, embedded: roleSingleton, run: deploy},
	{name: "busy", about: "three replicas with 0.25 CPU each hold a lease for 25s beside busy goroutines", except: notNATS, run: busy},
	{name: "busy-freeze", about: "like busy, but the leader gets SIGSTOP after 8s", except: onlyMiwnode, run: busyFreeze},
	{name: "clients", about: "many idle clients share the workloads, and then all servers get SIGSTOP for 2s", except: notNATS, run: withMembers(clientsIdle)},
	{name: "clients-restart", about: "many clients while the servers restart one by one", except: onlyMiwnode, run: withMembers(clientsRestart)},
	{name: "clients-freeze", about: "many clients, from the end of a 15s SIGSTOP of all servers until all workloads run", except: onlyMiwnode, run: withMembers(clientsOutage((*cluster).pause))},
	{name: "clients-kill", about: "like clients-freeze, but the servers are killed and started again", except: onlyMiwnode, run: withMembers(clientsOutage((*cluster).crash))},
	{name: "clients-deploy", about: "the gaps of the workloads while 100 of many clients are replaced in 10s", except: onlyMiwnode, run: withMembers(clientsDeploy)},
	{name: "fleet", about: "one writer, and no load, as the cluster grows", except: onlyMiwnode, ownRounds: true, run: fleet},
}

// placement is the number of callers on the leader and on each follower.
type placement [3]int

var (
	spread     = placement{42, 43, 43}
	onLeader   = placement{1, 0, 0}
	onFollower = placement{0, 1, 0}
)

// pairs returns a case in which every caller acquires and releases its own key.
func pairs(callers placement, lock func(conn, context.Context, string) (operation, error)) func(context.Context, *cluster, *table) error {
	return func(ctx context.Context, c *cluster, t *table) error {
		servers, err := c.start(ctx)
		if err != nil {
			return err
		}
		var ops []operation
		for i, s := range servers {
			for range callers[i] {
				key := "pairs/" + strconv.Itoa(len(ops))
				ops = append(ops, func(ctx context.Context) error {
					unlock, err := lock(s.conn, ctx, key)
					if err != nil {
						return err
					}
					return unlock(ctx)
				})
			}
		}
		row, u, err := c.repeat(ctx, "", servers, ops...)
		t.addLoad(c.product.name, row, u)
		return err
	}
}

// addLoad adds the figures of a measurement under load.
func (t *table) addLoad(column string, row load.Row, u usage) {
	perOp := func(share float64) float64 { return share * 1e6 / row.PerS }
	t.add(column, rate, row.PerS)
	t.add(column, "P50, ms", row.P50)
	t.add(column, "P99, ms", row.P99)
	t.add(column, "server CPU, µs/op", perOp(u.allServers()))
	t.add(column, "client CPU, µs/op", perOp(u.client))
}

func renewals(ctx context.Context, c *cluster, t *table) error {
	servers, err := c.start(ctx)
	if err != nil {
		return err
	}
	ops := make([]operation, 128)
	for i := range ops {
		if ops[i], err = servers[0].conn.(leaseConn).openSession(ctx); err != nil {
			return err
		}
	}
	row, u, err := c.repeat(ctx, "", servers, ops...)
	t.addLoad(c.product.name, row, u)
	return err
}

func handover(ctx context.Context, c *cluster, t *table) error {
	servers, err := c.start(ctx)
	if err != nil {
		return err
	}
	from, to := servers[1].conn.(leaseConn), servers[2].conn.(leaseConn)
	var gaps []time.Duration
	for end := time.Now().Add(c.duration); len(gaps) == 0 || time.Now().Before(end); from, to = to, from {
		gap, err := handOver(ctx, from, to, "handover/"+strconv.Itoa(len(gaps)))
		if err != nil {
			return err
		}
		gaps = append(gaps, gap)
	}
	t.add(c.product.name, "P50, ms", load.MS(load.Quantile(gaps, 0.5)))
	t.add(c.product.name, "P90, ms", load.MS(load.Quantile(gaps, 0.9)))
	return nil
}

// handOver returns the time from the call of unlock on from until lock returns on to.
func handOver(ctx context.Context, from, to leaseConn, key string) (time.Duration, error) {
	unlock, err := from.lock(ctx, key)
	if err != nil {
		return 0, err
	}
	var granted time.Time
	done := make(chan error, 1)
	go func() {
		unlock, err := to.lock(ctx, key)
		if granted = time.Now(); err == nil {
			err = unlock(ctx)
		}
		done <- err
	}()
	if err := to.awaitWaiter(ctx, key); err != nil {
		return 0, err
	}
	// A new watch in etcd gets its events late for up to 100ms. Both products wait, because
	// a processor that has been idle is slower.
	if err := syncutil.Sleep(ctx, 120*time.Millisecond); err != nil {
		return 0, err
	}
	released := time.Now()
	if err := unlock(ctx); err != nil {
		return 0, err
	}
	if err := <-done; err != nil {
		return 0, err
	}
	return granted.Sub(released), nil
}
