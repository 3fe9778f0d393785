// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// Ensures that the procedure of docs/groups.md for stateless shards fails no request, also in a rollback.
func TestShards_NewGroupNameFailsNoRequest(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var log lines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var shards atomic.Int32
		shards.Store(4)
		c.Deploy(func(ctx context.Context, node *miwtest.Node) error {
			app, n := node.App(), int(shards.Load())
			g := app.Group(fmt.Sprint("thumbnails-", n), miwnode.Shards(n), func(ctx context.Context, _ string, l *miwnode.Lease) error {
				return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					time.Sleep(time.Second) // a stopping replica gets further requests meanwhile
					echoBody(w, r)
				}))
			})
			node.Serve(g.ByHash().Route(func(r *http.Request) string { return r.URL.RawQuery }))
			return app.Run(ctx)
		})
		time.Sleep(5 * time.Second)

		var requests sync.WaitGroup
		var id int
		sendFor := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
				for i := range c.Len() {
					id++
					path := fmt.Sprint("/?", id)
					requests.Go(func() {
						if status, body, _ := send(c, i, "POST", path, "x"); body != "x" {
							t.Errorf("%s through node %d: %d %q", path, i, status, body)
						}
					})
				}
			}
		}
		sendFor(2 * time.Second)
		for _, n := range []int32{8, 4} {
			shards.Store(n)
			for i := range c.Len() {
				requests.Go(func() { c.Stop(i) })
				sendFor(500 * time.Millisecond)
				requests.Wait()
				c.Start(i)
				time.Sleep(100 * time.Millisecond)
				sendFor(10 * time.Second)
				wantAttention(t, c)
			}
		}
		requests.Wait()
		time.Sleep(10 * time.Minute)
		wantAttention(t, c)
		if got := log.with("WARN"); len(got) > 0 {
			t.Errorf("warnings: %q", got)
		}
	}, log.asLog)
}
