package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/miwnode/miwnode/guard"
)

// guardAvailable is like guard.Available, but also tries to start a guard, so that the node offers
// no work that it cannot run. It ignores other failures, which stop the node when it starts.
var guardAvailable = sync.OnceValue(func() error {
	if g, err := guard.Start(guard.Config{}); err == nil {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_ = g.Close(ctx) // after the timeout, it kills the guard
	} else if errors.Is(err, guard.ErrUnsupported) {
		return err
	}
	return guard.Available()
})

// checkGuard refuses singletons, groups and crontabs on a host that cannot run commands.
func (c startConfig) checkGuard() error {
	if err := guardAvailable(); err != nil && len(c.singletons)+len(c.groups)+len(c.crontabs) > 0 {
		return fmt.Errorf("--singleton, --group and --crontab cannot run commands here: %w; start this node on Linux, for example in a container or a virtual machine", err)
	}
	return nil
}
