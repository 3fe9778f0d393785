package execcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/checkpoint"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/shared/work"
	"github.com/miwnode/miwnode/internal/wire"
)

// errAlreadyDone ends the wait of exec --once.
var errAlreadyDone = errors.New("already done")

// checkNotDone returns errAlreadyDone if exec has --once and the key is marked as done.
func (w *leaseWaiter) checkNotDone(ctx context.Context) error {
	if !w.e.once {
		return nil
	}
	stored, _, err := checkpoint.Store{App: w.e.a, Client: w.e.client, Key: w.e.key}.Read(ctx)
	if w.recordResult(err); stored.Done {
		return errAlreadyDone
	}
	return err
}

// markDone marks the key as done after the command has exited with code 0, unless it was
// interrupted: a command that is asked to stop may well exit with 0.
func (e *execution) markDone(ctx context.Context, p *guard.Process, lease *client.Lease, pending <-chan os.Signal) error {
	if e.lastSignal == nil {
		select {
		case e.lastSignal = <-pending: // the command may have got it first, as from systemd
		case <-time.After(work.SignalSpread):
		}
	}
	if sig, ok := e.lastSignal.(syscall.Signal); ok {
		return cli.WithExitCode(cli.ExitSignal+int(sig), fmt.Errorf("%q is not marked as done, because the command exited after signal %d (%v)", e.key, int(sig), sig))
	}
	if len(p.StoppedDescendants()) > 0 {
		return fmt.Errorf("%q is not marked as done, because processes of the command had to be stopped: let it wait for them, or increase --linger", e.key)
	}
	// The lease can survive an outage of up to its TTL.
	store := checkpoint.Store{App: e.a, Client: e.client, Key: e.key, RetryUntil: time.Now().Add(e.ttl)}
	if err := store.Put(ctx, wire.CheckpointRequest{Key: e.key, Token: lease.Token(), Done: true}); err != nil {
		return cli.WithExitCode(cli.ExitCodeOf(err), fmt.Errorf("the command succeeded, but may run again because marking it as done failed: %s", cli.ErrorText(err)))
	}
	return nil
}
