package demo

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/uiserver"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/node"
)

// serveDashboard prints a link to the dashboard, and serves it until stop is called.
func (d *demo) serveDashboard() (stop func() error, err error) {
	server, err := uiserver.Listen(uiserver.DefaultAddr, uiserver.Config{
		Node: d.live.client, Timeout: 10 * time.Second,
		NewLink: func(link string) { d.out.printf("A browser has signed in. Link for another one: %s", link) },
	})
	if err != nil {
		return nil, err
	}
	d.out.printf("Watch them in the dashboard: %s", server.Link())
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- server.Run(ctx) }()
	return func() error {
		cancel()
		return <-done
	}, nil
}

// liveNodes holds the nodes that have become ready and have not been killed. Once the cluster
// has formed, there are at least two. It is safe for concurrent use.
type liveNodes struct {
	mu    sync.Mutex
	nodes []liveNode // oldest first, so that a restart does not change the choice of pick
}

type liveNode struct {
	node   *node.Node
	client *apiclient.Client
}

func (l *liveNodes) add(n *node.Node, socket string) error {
	client, err := apiclient.New(socket, "")
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nodes = append(l.nodes, liveNode{n, client})
	return nil
}

func (l *liveNodes) remove(n *node.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nodes = slices.DeleteFunc(l.nodes, func(live liveNode) bool { return live.node == n })
}

// pick returns the first ready node. During an election none is ready, but all serve local
// reads, so it returns the first.
func (l *liveNodes) pick() liveNode {
	l.mu.Lock()
	defer l.mu.Unlock()
	ready := slices.IndexFunc(l.nodes, func(live liveNode) bool { return live.node.ReadyErr() == nil })
	return l.nodes[max(ready, 0)]
}

func (l *liveNodes) client() *apiclient.Client { return l.pick().client }

func (l *liveNodes) view() *fsm.View { return l.pick().node.View() }
