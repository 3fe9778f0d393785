package ownertest

import (
	"context"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/internal/hook/clienthook"
	"github.com/miwnode/miwnode/miwtest"
)

const apiToken = "token-of-the-simulated-clients-0123456789"

// anyNode sends each request to a random node on the simulated network, as a load balancer does.
type anyNode struct{ c *miwtest.Cluster }

func (a anyNode) RoundTrip(r *http.Request) (*http.Response, error) {
	return a.c.Do(rand.N(a.c.Len()), r)
}

// runClient runs a Go client, which keeps joining and leaving a group, and competes with the Apps
// for a lock. Any call may fail under delays; minRuns checks that enough succeed.
func (s *sim) runClient(ctx context.Context, name string) {
	c, err := client.New(client.Config{Addrs: []string{"http://localhost"}, Token: apiToken, Name: name})
	if err != nil {
		s.t.Error(err)
		return
	}
	defer c.Close()
	began := time.Now()
	clienthook.Attach(c, clienthook.Hooks{Transport: anyNode{s.c}, Now: func() time.Duration { return time.Hour + time.Since(began) }})
	var locks sync.WaitGroup
	defer locks.Wait()
	locks.Go(func() {
		for pause(ctx, 4*time.Second) {
			if l, err := c.Acquire(ctx, "lock1", client.WaitAtMost(rand.N(2*time.Second))); err == nil {
				_ = s.work(l.Context(), "client lock", name, l, true)
				_ = l.Release(ctx)
			}
		}
	})
	group := client.Group{Name: "clients"}
	for _, key := range miwnode.Shards(8) {
		group.Workloads = append(group.Workloads, client.Workload{Key: key})
	}
	for pause(ctx, 2*time.Second) {
		_ = c.PutGroup(ctx, group)
		member, leave := context.WithTimeout(ctx, rand.N(25*time.Second))
		_ = c.Join(member, client.Member{Group: group.Name}, func(ctx context.Context, _ string, l *client.Lease) error {
			return s.work(ctx, "client group", name, l, rand.N(2) == 0)
		})
		leave()
	}
}
