package miwtest

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport/memnet"
)

// Node is one start of a node, as the code in its process sees it. Most tests need only
// [Node.App], [Node.Serve] and [Node.Index].
//
// For code that uses package coord without an App, a Node implements coord.Cluster. The embedded
// *node.Node can be used too, as in ReadyErr.
type Node struct {
	*node.Node
	c     *Cluster
	index int
	boot  int // counts the starts
	host  *memnet.Host

	ctx    context.Context // passed to the programs
	cancel context.CancelCauseFunc
	dead   chan struct{} // closed when the process counts as dead
	die    func()        // closes dead, once

	mu     sync.Mutex
	paused bool
	woke   time.Time    // end of the last pause; zero if none
	server *http.Server // see Serve
}

var _ coord.Cluster = (*Node)(nil)

// Causes of the cancellation of a program's context.
var (
	errCrashed = errors.New("the node has crashed")
	errStopped = cancelcause.New("the node is stopping")
)

func newNode(c *Cluster, i, boot int, inner *node.Node) *Node {
	n := &Node{Node: inner, c: c, index: i, boot: boot, host: c.inner.Net.Host(c.Host(i)), dead: make(chan struct{})}
	n.die = sync.OnceFunc(func() { close(n.dead) })
	n.ctx, n.cancel = context.WithCancelCause(context.Background())
	inner.Holder().Observe(newRunObserver(n))
	return n
}

// Index returns the node's index in the cluster.
func (n *Node) Index() int { return n.index }

func (n *Node) isDead() bool {
	return syncutil.IsClosed(n.dead)
}

// pauseState reports whether the process is paused and, if not, how long ago it resumed (0 if
// it was never paused).
func (n *Node) pauseState() (paused bool, woke time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.paused || n.woke.IsZero() {
		return n.paused, 0
	}
	return false, max(time.Since(n.woke), 1)
}

// recentlyPaused reports whether the process is paused or resumed within the stop budget, and
// so could not have stopped its work in time.
func (n *Node) recentlyPaused() bool {
	paused, woke := n.pauseState()
	return paused || woke > 0 && woke <= n.c.timing.StopBudget
}

// Go runs a program in this node's process. The program's context is canceled when the node is
// stopped or crashes. A program that returns an error before that fails the test.
//
//	app := n.App()
//	app.Singleton("mailer", sendMails)
//	n.Go(app.Run)
func (n *Node) Go(program func(ctx context.Context) error) {
	go func() {
		if err := program(n.ctx); err != nil && n.ctx.Err() == nil && !n.isDead() {
			n.c.t.Errorf("the program on node %d failed: %v", n.index, err)
		}
	}()
}

// App returns a new App on this node, in place of miwnode.New. Its work is observed like any
// other. It opens no sockets; call its handlers directly, or pass them to [Node.Serve].
//
//	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
//		app := n.App()
//		app.Singleton("mailer", sendMails)
//		return app.Run(ctx)
//	})
func (n *Node) App() *miwnode.App {
	svc := service.NewSimulated(n, n.Node, asynclog.Wrap(n.c.log))
	if err := svc.OpenStore(); err != nil && !n.isDead() {
		n.c.t.Errorf("node %d: %v", n.index, err)
	}
	var cfg miwnode.Config
	for _, set := range n.c.appOptions {
		set(&cfg)
	}
	return service.NewApp(svc, cfg).(*miwnode.App)
}

// Exit is called by package coord instead of os.Exit when a run does not stop under
// coord.PolicyExit. It crashes the node, which is restarted a second later.
func (n *Node) Exit(code int) {
	if n.isDead() {
		return
	}
	n.c.notef("the process of node %d exits with code %d", n.index, code)
	n.c.exited(n)
}

// SimulatedExit implements coord.Cluster. It returns [Node.Exit].
func (n *Node) SimulatedExit() func(code int) { return n.Exit }
