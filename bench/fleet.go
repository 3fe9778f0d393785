//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/wire"
)

const (
	// joinBatch is how many nodes start at once, so that starting them does not starve the leader.
	joinBatch = 10
	// settleTime is the wait for gossip about new members to end, and for their guards to release memory.
	settleTime = 5 * time.Second
)

// fleet grows one miwnode cluster through the sizes, and measures it at each.
func fleet(ctx context.Context, c *cluster, t *table) error {
	running := 0
	for _, size := range c.sizes {
		if err := c.grow(size); err != nil {
			return err
		}
		for batch := range slices.Chunk(c.servers[running:], joinBatch) {
			if err := c.launch(batch...); err != nil {
				return err
			}
			if err := c.connect(ctx, batch...); err != nil {
				return err
			}
			for _, s := range batch {
				s.disconnect() // an idle fleet has no client sessions
			}
		}
		running = size
		if err := measureFleet(ctx, c, t); err != nil {
			return fmt.Errorf("%d nodes: %w", size, err)
		}
	}
	return nil
}

func measureFleet(ctx context.Context, c *cluster, t *table) error {
	column, phase := fmt.Sprintf("%d nodes", len(c.servers)), fmt.Sprintf("-%dnodes", len(c.servers))
	if _, _, err := fleetRoles(ctx, c); err != nil {
		return err
	}
	if err := syncutil.Sleep(ctx, settleTime); err != nil {
		return err
	}
	leader, learner, err := fleetRoles(ctx, c)
	if err != nil {
		return err
	}
	both := []*server{leader, learner}
	u, err := c.meter(ctx, c.processes(), c.idle, phase+"-idle", both)
	if err != nil {
		return err
	}
	rss, err := localcluster.ResidentMB(leader.PID())
	if err != nil {
		return err
	}
	t.add(column, "idle leader CPU, %", 100*u.servers[leader.Index])
	t.add(column, "idle fleet CPU, %", 100*u.allServers())
	t.add(column, "leader RSS, MB", rss)

	if err := c.connect(ctx, both...); err != nil {
		return err
	}
	defer leader.disconnect()
	defer learner.disconnect()
	for round := range c.rounds {
		for i, name := range []string{"leader", "learner"} {
			key := fmt.Sprintf("fleet/%d/%d/%s", len(c.servers), round, name)
			row, u, err := c.repeat(ctx, phase+"-on-"+name, both, toggle(both[i].conn, key))
			if err != nil {
				return err
			}
			t.add(column, "write on "+name+" P50, ms", row.P50)
			t.add(column, "write on "+name+" P99, ms", row.P99)
			t.add(column, "write on "+name+" fleet CPU, µs/op", u.allServers()*1e6/row.PerS)
		}
	}
	if leads, err := leader.conn.leads(ctx); !leads {
		return errors.Join(errors.New("the leader changed during the measurement"), err)
	}
	return nil
}

// toggle returns an operation that makes one write: it acquires and releases key in turn.
func toggle(c conn, key string) operation {
	var unlock operation
	return func(ctx context.Context) (err error) {
		if unlock == nil {
			unlock, err = c.bareLock(ctx, key)
		} else {
			err, unlock = unlock(ctx), nil
		}
		return err
	}
}

// fleetRoles waits until every node is a live member and the voters are complete. It returns
// the leader and the newest learner, or a follower if all nodes vote.
func fleetRoles(ctx context.Context, c *cluster) (leader, learner *server, err error) {
	client, err := newAPIClient(c.servers[0].serverConfig)
	if err != nil {
		return nil, nil, err
	}
	defer client.Close()
	err = localcluster.Retry(ctx, func(ctx context.Context) error {
		var list wire.Members
		if _, err := client.Do(ctx, admin.Request{Method: "GET", Path: "/v1/members", Query: map[string][]string{"limit": {"1000"}}}, &list); err != nil {
			return err
		}
		var err error
		if leader, learner, err = pickRoles(c.servers, list.Members); err != nil {
			_ = syncutil.Sleep(ctx, 100*time.Millisecond) // the list is costly
		}
		return err
	})
	return leader, learner, err
}

// defaultVoters is the default of miwnode start --voters.
const defaultVoters = 5

// pickRoles is one attempt of fleetRoles, on a list of members.
func pickRoles(servers []*server, members []wire.Member) (leader, learner *server, err error) {
	var follower *server
	voters := 0
	for _, s := range servers {
		i := slices.IndexFunc(members, func(m wire.Member) bool { return m.Addr == s.Peer && m.Gossip == "alive" })
		switch {
		case i < 0:
			return nil, nil, fmt.Errorf("node %d is not a live member", s.Index)
		case members[i].Leader:
			leader, voters = s, voters+1
		case members[i].Voter:
			follower, voters = s, voters+1
		default:
			learner = s
		}
	}
	if want := min(defaultVoters, (len(servers)-1)|1); leader == nil || voters < want {
		return nil, nil, fmt.Errorf("want a leader and %d voters, have %d voters", want, voters)
	}
	if learner == nil {
		learner = follower
	}
	return leader, learner, nil
}
