package miwnode_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/miwnode/miwnode"
)

// The consumer knows only a context, and still stops as soon as its replica shuts down.
func ExampleLease_UntilDrain() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	consume := func(ctx context.Context) error {
		lines <- "consuming"
		<-ctx.Done()
		lines <- fmt.Sprint("stopped by a drain: ", errors.Is(context.Cause(ctx), miwnode.ErrDraining))
		return ctx.Err()
	}
	app.Singleton("consumer", func(ctx context.Context, l *miwnode.Lease) error {
		return consume(l.UntilDrain(ctx))
	})

	printNext(app, lines, 1)
	fmt.Println(<-lines)
	// Output:
	// consuming
	// stopped by a drain: true
}
