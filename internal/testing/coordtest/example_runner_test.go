package coordtest_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// A singleton: the function runs in exactly one of all processes that run this.
// The Cluster is a node in production (node.New) and a fake here.
func Example_newRunner() {
	world := coordtest.New(coordtest.Timing{})
	defer world.Close()
	n := world.Join("a")

	ctx, stop := context.WithCancel(context.Background())
	mail := coord.NewRunner(n, "singleton:mailer", func(ctx context.Context, l *coord.Lease) error {
		fmt.Println("sending mail, alone")
		stop() // as SIGTERM would
		<-l.Draining()
		fmt.Println("finishing what was begun")
		return nil
	})
	fmt.Println("ended:", mail.Run(ctx))
	// Output:
	// sending mail, alone
	// finishing what was begun
	// ended: <nil>
}

// A job that stops after its first success, is tried at most three times, and reports its
// failures.
func Example_newRunnerOptions() {
	world := coordtest.New(coordtest.Timing{})
	defer world.Close()

	job := coord.NewRunner(world.Join("a"), "migrate:42", func(context.Context, *coord.Lease) error {
		return errors.New("the database is busy")
	}, func(c *coord.RunnerConfig) {
		c.Restart = coord.RestartOnFailure
		c.Backoff = coord.Backoff{Initial: time.Millisecond}
		c.MaxFailures = 3
		c.Hooks.Failed = func(err error, failures int, _ time.Duration) { fmt.Println("failure", failures) }
	})
	fmt.Println(job.Run(context.Background()))
	// Output:
	// failure 1
	// failure 2
	// run of "migrate:42" failed 3 times in a row, the last time with: the database is busy
}

// Hold a lease for the duration of a task. Pass the token with every write, so that the
// receiving system can reject a stale writer.
func Example_acquire() {
	world := coordtest.New(coordtest.Timing{})
	defer world.Close()
	a, b := world.Join("a"), world.Join("b")
	ctx := context.Background()

	lease, err := coord.Acquire(ctx, a, "report:2026-11")
	if err != nil {
		fmt.Println(err)
		return
	}
	if err := lease.Confirm(ctx); err == nil {
		fmt.Println("writing with a token:", lease.Token() > 0)
	}

	_, err = coord.Acquire(ctx, b, "report:2026-11", coord.Try())
	fmt.Println("the other one is told:", errors.Is(err, fsm.ErrLeaseHeld))

	if err := lease.Release(ctx); err != nil {
		fmt.Println(err)
	}
	fmt.Println("the context ended:", context.Cause(lease.Context()))
	// Output:
	// writing with a token: true
	// the other one is told: true
	// the context ended: lease released
}

// A lease passes to a waiting instance once its holder has stopped.
func Example_leaseTransfer() {
	world := coordtest.New(coordtest.Timing{})
	defer world.Close()
	a, b := world.Join("a"), world.Join("b")
	ctx := context.Background()

	lease, err := coord.Acquire(ctx, a, "k")
	if err != nil {
		fmt.Println(err)
		return
	}
	moved := make(chan struct{})
	go func() {
		defer close(moved)
		next, err := coord.Acquire(ctx, b, "k")
		if err != nil {
			fmt.Println(err)
			return
		}
		fmt.Println("b has it, with a larger token:", next.Token() > lease.Token())
		_ = next.Release(ctx)
	}()
	for err = fsm.ErrWrongState; errors.Is(err, fsm.ErrWrongState); { // until b waits
		err = lease.Transfer(ctx, b.InstanceID())
	}
	<-lease.Context().Done()
	fmt.Println("a is told:", context.Cause(lease.Context()))
	_ = lease.Release(ctx)
	<-moved
	// Output:
	// a is told: lease moves to another instance
	// b has it, with a larger token: true
}
