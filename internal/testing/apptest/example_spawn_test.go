//go:build linux

package apptest

import (
	"context"
	"fmt"
	"os"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/node"
)

// The work can be a program in any language. It runs on one node only, and outlives neither
// its lease nor this process.
func Example_spawn() {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	n, err := node.New(node.Config{DataDir: dir, Bind: "127.0.0.1:0"})
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx, leave := context.WithCancel(context.Background())
	defer leave()
	ended := make(chan error)
	go func() { ended <- n.Run(ctx) }()

	report := coord.NewRunner(n, "report", func(ctx context.Context, l *coord.Lease) error {
		p, err := n.Spawn(ctx, guard.Spec{
			Argv: []string{"sh", "-c", `test "$MIW_TOKEN" -gt 0 && echo writing with a token`}, Env: append(os.Environ(), fmt.Sprintf("MIW_TOKEN=%d", l.Token())),
			Stdout: os.Stdout, Key: l.Key(), Token: l.Token(),
		})
		if err != nil {
			return err
		}
		// Send SIGTERM when the lease must be released, and SIGKILL a second later.
		defer context.AfterFunc(ctx, func() { _ = p.Stop(0) })()
		status, err := p.Wait(context.WithoutCancel(ctx)) // returns once all its descendants have exited
		fmt.Println(status)
		return err
	}, func(c *coord.RunnerConfig) { c.Restart = coord.RestartOnFailure })
	fmt.Println("done:", report.Run(ctx))

	leave()
	fmt.Println("left:", <-ended)
	// Output:
	// writing with a token
	// exited, code 0
	// done: <nil>
	// left: <nil>
}
