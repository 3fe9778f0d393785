package api

import (
	"context"
	"sync"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/hook/apihook"
	"github.com/miwnode/miwnode/node"
)

// batchNode makes several calls of a Node at once. Each method calls done with the index and the
// result of every call, possibly concurrently, and then returns.
type batchNode interface {
	ProposeAll(ctx context.Context, ops []fsm.Op, done func(int, *fsm.Result, error))
	KeepAliveAll(ctx context.Context, ids []string, done func(int, node.KeepAliveResponse, error))
}

func batchNodeOf(n Node) batchNode {
	if methods := apihook.BatchMethods(n); methods != nil {
		return methods.(batchNode)
	}
	return concurrentCalls{n}
}

// concurrentCalls is the batchNode of a Node that is not a *node.Node, or that wraps one.
type concurrentCalls struct{ node Node }

func (c concurrentCalls) ProposeAll(ctx context.Context, ops []fsm.Op, done func(int, *fsm.Result, error)) {
	var wg sync.WaitGroup
	for i, op := range ops {
		wg.Go(func() {
			result, err := c.node.Propose(ctx, op)
			done(i, result, err)
		})
	}
	wg.Wait()
}

func (c concurrentCalls) KeepAliveAll(ctx context.Context, ids []string, done func(int, node.KeepAliveResponse, error)) {
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() {
			resp, err := c.node.KeepAlive(ctx, id)
			done(i, resp, err)
		})
	}
	wg.Wait()
}
