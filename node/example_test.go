package node_test

import (
	"context"
	"fmt"
	"os"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport/memnet"
)

// A service embeds one node per instance. Here three nodes share a process and an in-memory
// network; a real service leaves Network unset.
func Example() {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	network := memnet.New(1)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	var nodes []*node.Node
	ended := make(chan error)
	for _, name := range []string{"a", "b", "c"} {
		host := network.Host(name)
		n, err := node.New(node.Config{
			DataDir:         dir + "/" + name,
			ID:              name,
			Bind:            host.IP() + ":7400",
			Join:            []string{"a:7400", "b:7400", "c:7400"},
			BootstrapExpect: 3,
			Insecure:        true, // the network exists only in this process
			Network:         host,
		})
		if err != nil {
			fmt.Println(err)
			return
		}
		nodes = append(nodes, n)
		go func() { ended <- n.Run(ctx) }()
	}

	// All of a node's leases belong to its session, so one keep-alive renews them all.
	session, err := nodes[0].Session(ctx)
	if err != nil {
		fmt.Println(err)
		return
	}
	result, err := nodes[0].Submit(ctx, &fsm.Acquire{Key: "mailer", SessionId: session, Holder: "example"})
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("granted:", fsm.ResultErr(result) == nil)

	// Every node serves reads from its own replica, linearizably on request.
	view, _, err := nodes[1].Read(ctx, node.Linearizable)
	if err != nil {
		fmt.Println(err)
		return
	}
	lease, _ := view.Lease("mailer")
	fmt.Println("b sees the lease:", lease.Who.NodeID == "a", lease.Token == result.Token)

	// Cancelling the context shuts the nodes down gracefully.
	cancel()
	for range nodes {
		fmt.Println("ended:", <-ended)
	}
	network.Close()

	// Output:
	// granted: true
	// b sees the lease: true true
	// ended: <nil>
	// ended: <nil>
	// ended: <nil>
}
