package main

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/miwtest"
)

// goShard is the key of the room "go", in every release.
const goShard = "rooms/8"

func deploy(c *miwtest.Cluster) {
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app := n.App()
		n.Serve(declare(app))
		return app.Run(ctx)
	})
	c.Until(time.Minute, "an even spread", func() bool {
		a, b, d := len(c.Keys(0)), len(c.Keys(1)), len(c.Keys(2))
		return a+b+d == 64 && max(a, b, d) == 22 && min(a, b, d) == 21
	})
}

// say posts text to a room through a node, and returns the room's messages.
func say(t *testing.T, c *miwtest.Cluster, node int, room, text string) string {
	t.Helper()
	req := httptest.NewRequest(http.MethodPost, "/room/"+room, strings.NewReader("text="+text))
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	resp, err := c.Do(node, req)
	if err != nil {
		t.Errorf("node %d: %v", node, err)
		return ""
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Errorf("node %d: %s: %s (%v)", node, resp.Status, body, err)
	}
	return strings.TrimSpace(string(body))
}

func TestRoomIsSharedUntilItsOwnerCrashes(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deploy(c)
		want := func(node int, room, text, messages string) {
			t.Helper()
			if got := say(t, c, node, room, text); got != messages {
				t.Errorf("room %s on node %d has %s, want %s", room, node, got, messages)
			}
		}
		want(0, "go", "a", `["a"]`)
		want(1, "go", "b", `["a","b"]`)
		want(2, "go", "c", `["a","b","c"]`)
		want(2, "zig", "d", `["d"]`)

		owner := c.WaitOwner(goShard)
		c.Crash(owner)
		want((owner+1)%3, "go", "e", `["e"]`) // waits for the next owner, which starts empty
		want((owner+2)%3, "go", "f", `["e","f"]`)
	})
}

func TestDeployFailsNoRequest(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		deploy(c)
		for i := range c.Len() {
			ctx, stop := context.WithCancel(t.Context())
			var user sync.WaitGroup
			user.Go(func() {
				for n := 0; ctx.Err() == nil; n++ {
					room := strconv.Itoa(1000*i + n)
					if got := say(t, c, (i+1)%3, room, "hello"); got != `["hello"]` {
						t.Errorf("room %s has %s, want the message once", room, got)
					}
					time.Sleep(10 * time.Millisecond)
				}
			})
			c.Restart(i)
			c.Until(time.Minute, "shards on the new replica", func() bool { return len(c.Keys(i)) >= 21 })
			stop()
			user.Wait()
		}
	})
}
