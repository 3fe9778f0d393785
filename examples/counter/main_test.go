package main

import (
	"context"
	"io"
	"net/http/httptest"
	"testing"

	"github.com/miwnode/miwnode/miwtest"
)

func TestCountSurvivesCrashes(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App() // in place of miwnode.New
			n.Serve(declare(app))
			return app.Run(ctx)
		})
		for node, want := range []string{"1\n", "2\n", "3\n"} {
			resp, err := c.Do(node, httptest.NewRequest("POST", "/count/apples", nil))
			if err != nil {
				t.Fatal(err)
			}
			got, _ := io.ReadAll(resp.Body)
			resp.Body.Close()
			if string(got) != want {
				t.Errorf("node %d responded %q, want %q", node, got, want)
			}
			for i := range c.Len() {
				c.Crash(i)
			}
			c.Calm() // starts the nodes again
		}
	})
}
