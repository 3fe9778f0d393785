// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/miwtest"
)

const moveRoute = "POST /v1/singletons/move"

func moveBody(c *miwtest.Cluster, key string, to int, reason string) string {
	return fmt.Sprintf(`{"key": %q, "to": %q, "by": "ann", "reason": %q}`, key, c.Node(to).InstanceID(), reason)
}

// runSlowly runs a singleton with RebalanceImmediate on the nodes, the first of which gets the key. Each
// run uses all of its drain timeout of 3s, and sends how long it had.
func runSlowly(t *testing.T, c *miwtest.Cluster, key string, nodes ...int) <-chan time.Duration {
	drained := make(chan time.Duration, 10)
	for _, i := range nodes {
		c.Node(i).Go(coord.NewRunner(c.Node(i), key, func(ctx context.Context, l *coord.Lease) error {
			<-l.Draining()
			asked := time.Now()
			<-ctx.Done()
			if errors.Is(context.Cause(ctx), coord.ErrMoved) {
				drained <- time.Since(asked)
			}
			return nil
		}, func(c *coord.RunnerConfig) { c.Drain.Timeout = 3 * time.Second }).Run)
		time.Sleep(2 * time.Second)
	}
	if owner := c.Owner(key); owner != nodes[0] {
		t.Fatalf("node %d runs %s, want %d", owner, key, nodes[0])
	}
	return drained
}

func TestSingletonMove_DrainsUnlikeATransfer(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		drained := runSlowly(t, c, "a/b", 0, 1, 2)
		for i, reason := range []string{"", "disk is slow", strings.Repeat("é", 256)} {
			to := 2 - i
			wantResponse(t, c, moveRoute, moveBody(c, "a/b", to, reason), 202, "")
			wantResponse(t, c, moveRoute, moveBody(c, "a/b", to, reason), 202, "") // a retry
			time.Sleep(time.Second)
			wantResponse(t, c, "GET /v1/singletons/why?key=a/b", "", 200, "it is being moved to "+c.Node(to).ID())
			c.WaitOwner("a/b", to)
			if had := <-drained; had != 3*time.Second {
				t.Errorf("move %d: the run had %v to finish, want 3s", i, had)
			}
			time.Sleep(5 * time.Second)
		}
		wantResponse(t, c, "GET /v1/history?key=a/b", "", 200, `"by":"ann","reason":"singleton move: disk is slow"`)

		l, _ := c.Node(0).View().Lease("a/b")
		wantResponse(t, c, "POST /v1/leases/transfer", fmt.Sprintf(`{"key": "a/b", "token": %d, "to": %q}`, l.Token, c.Node(1).InstanceID()), 202, "")
		c.WaitOwner("a/b", 1)
		if had := <-drained; had != 0 {
			t.Errorf("transfer: the run had %v to finish, want 0s", had)
		}
	})
}

func TestSingletonMove_ToTheHolderChangesNothing(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		runSlowly(t, c, "mailer", 0, 1)
		wantResponse(t, c, moveRoute, moveBody(c, "mailer", 0, ""), 202, "")
		time.Sleep(10 * time.Second)
		if runs := c.Runs("mailer"); len(runs) != 1 || c.Owner("mailer") != 0 {
			t.Errorf("runs: %v", runs)
		}
	})
}

func TestSingletonMove_Refusals(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		runSlowly(t, c, "mailer", 0, 1)
		refused := func(key string, to, status int, text string) {
			t.Helper()
			wantResponse(t, c, moveRoute, moveBody(c, key, to, ""), status, text)
		}
		wantResponse(t, c, moveRoute, `{"key": "mailer"}`, 400, "to is missing")
		wantResponse(t, c, moveRoute, `{"key": "mailer", "to": "nobody"}`, 404, "instance nobody has ended or does not exist")
		wantResponse(t, c, moveRoute, moveBody(c, "mailer", 1, "two\nlines"), 400, "reason")
		refused("", 1, 400, "key")
		refused("mialer", 1, 404, "no singleton has held or waited")
		refused("miw/group/g/planner", 1, 409, "the cluster's own work")
		refused("mailer", 2, 409, "is not waiting for the key")

		instance := "POST /v1/instances/" + c.Node(1).InstanceID()
		wantResponse(t, c, instance+"/cordon", "{}", 202, "")
		refused("mailer", 1, 409, "is draining or cordoned")
		wantResponse(t, c, instance+"/uncordon", "{}", 202, "")

		wantResponse(t, c, moveRoute, moveBody(c, "mailer", 1, ""), 202, "")
		refused("mailer", 0, 409, "its run is already stopping")
		c.WaitOwner("mailer", 1)

		wantResponse(t, c, pauseRoute, `{"key": "mailer"}`, 202, "")
		refused("mailer", 0, 409, "it is paused; resume it first")
		time.Sleep(10 * time.Second)
		refused("mailer", 0, 409, "it is paused; resume it first")

		c.Node(2).Go(coord.NewRunner(c.Node(2), "billing", func(context.Context, *coord.Lease) error { return errors.New("no database") }, backOffForAnHour).Run)
		time.Sleep(10 * time.Second)
		refused("billing", 2, 409, "it is not running")
	})
}
