//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	groupName = "bench"
	// joinInterval is the time between the starts of two clients.
	joinInterval = 3 * time.Millisecond
	// recoveryLimit is how long a case waits for all workloads to run.
	recoveryLimit = time.Minute
	pollInterval  = 100 * time.Millisecond
)

// members is the clients of a cluster, which share the workloads.
type members struct {
	*cluster
	ledger      *ledger
	leaderFirst []*server
	addrs       []string                // with the leader last
	stops       []context.CancelFunc    // by client
	fail        context.CancelCauseFunc // ends the case
	wg          sync.WaitGroup
}

// withMembers returns a case that calls measure once the workloads are spread evenly over the
// clients. The case fails if two clients ever run the same workload.
func withMembers(measure func(context.Context, *members, *table) error) func(context.Context, *cluster, *table) error {
	return func(ctx context.Context, c *cluster, t *table) error {
		ctx, fail := context.WithCancelCause(ctx)
		m := &members{cluster: c, ledger: newLedger(), fail: fail}
		m.wg.Go(func() { m.watchFiles(ctx) })
		err := m.populate(ctx)
		if err == nil {
			err = measure(ctx, m, t)
		}
		fail(nil)
		m.wg.Wait()
		return errors.Join(err, m.ledger.tally().overlap)
	}
}

// watchFiles ends the case if this process runs out of file descriptors, which would otherwise
// look like a failure of the servers.
func (m *members) watchFiles(ctx context.Context) {
	for syncutil.Sleep(ctx, pollInterval) == nil {
		f, err := os.Open(os.DevNull)
		if err != nil {
			m.fail(fmt.Errorf("%w: raise ulimit -n, or lower -clients", err))
			return
		}
		_ = f.Close()
	}
}

func workloadKey(i int) string { return "w" + strconv.Itoa(i) }

// populate starts the servers and the clients.
func (m *members) populate(ctx context.Context) error {
	servers, err := m.start(ctx)
	if err != nil {
		return err
	}
	if conn, ok := servers[0].conn.(*miwnodeConn); ok {
		g := client.Group{Name: groupName}
		for i := range m.workloads {
			g.Workloads = append(g.Workloads, client.Workload{Key: workloadKey(i)})
		}
		if err := conn.library.PutGroup(ctx, g); err != nil {
			return err
		}
	}
	m.leaderFirst = servers
	for _, s := range []*server{servers[1], servers[2], servers[0]} {
		s.disconnect()
		m.addrs = append(m.addrs, "http://"+s.Client)
	}
	for range m.clients {
		m.add(ctx)
		if err := syncutil.Sleep(ctx, joinInterval); err != nil {
			return err
		}
	}
	if err := m.await(ctx, m.balanced); err != nil {
		return err
	}
	if !m.balanced() {
		return fmt.Errorf("the workloads are not spread evenly %v after the last client started, and %d are down", recoveryLimit, m.down())
	}
	err = syncutil.Sleep(ctx, m.clientTTL/5) // until every client has renewed its final leases
	m.ledger.reset()
	return err
}

func (m *members) balanced() bool { return m.ledger.balanced(m.clients, m.workloads) }

// down returns the number of workloads that no client runs.
func (m *members) down() int { return m.workloads - m.ledger.tally().running }

// await waits until done returns true or recoveryLimit has passed. It fails only if ctx is done.
func (m *members) await(ctx context.Context, done func() bool) (err error) {
	for end := time.Now().Add(recoveryLimit); err == nil && !done() && time.Now().Before(end); {
		err = syncutil.Sleep(ctx, pollInterval)
	}
	return err
}

// add starts a client.
func (m *members) add(ctx context.Context) {
	id, run := len(m.stops), m.runMiwnode
	if m.product.name == "etcd" {
		run = m.runEtcd
	}
	ctx, stop := context.WithCancel(ctx)
	m.stops = append(m.stops, stop)
	m.wg.Go(func() {
		if err := run(ctx, id); err != nil && ctx.Err() == nil {
			m.fail(fmt.Errorf("client %d: %w", id, err))
		}
	})
}

// runMiwnode is a member of the group until ctx is done.
func (m *members) runMiwnode(ctx context.Context, id int) error {
	c, err := client.New(client.Config{Addrs: m.addrs, Name: "client" + strconv.Itoa(id), TTL: m.clientTTL})
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Join(ctx, client.Member{Group: groupName}, func(ctx context.Context, workload string, _ *client.Lease) error {
		defer m.ledger.begin(id, workload)()
		<-ctx.Done()
		return nil
	})
}

// runEtcd holds a fixed share of the keys until ctx is done or its session is lost.
func (m *members) runEtcd(ctx context.Context, id int) error {
	c, err := clientv3.New(clientv3.Config{Context: ctx, Endpoints: m.addrs, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer c.Close()
	s, err := concurrency.NewSession(c, concurrency.WithTTL(int(m.clientTTL.Seconds())))
	if err != nil {
		return err
	}
	for i := id; i < m.workloads; i += m.clients {
		if _, err := c.Put(ctx, groupName+"/"+workloadKey(i), "", clientv3.WithLease(s.Lease())); err != nil {
			return err
		}
		defer m.ledger.begin(id, workloadKey(i))()
	}
	<-s.Done()
	return nil
}
