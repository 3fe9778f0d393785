package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

const (
	checkpointsPath = "/v1/checkpoints"
	// checkpointRetry is the pause before a request is repeated during an outage.
	checkpointRetry = 100 * time.Millisecond
)

// Store reads and writes the checkpoint of one key.
type Store struct {
	App        *cli.App
	Client     *admin.Client
	Key        string
	RetryUntil time.Time // until then, a request is repeated during an outage
}

// Read returns the current checkpoint, which is zero if there is none, and the revision of the
// cluster or, if that is higher, the sequence of the holder's last deletion.
func (s Store) Read(ctx context.Context) (_ wire.Checkpoint, floor uint64, _ error) {
	var page wire.Checkpoints
	query := url.Values{"key": {s.Key}, "consistency": {"linearizable"}}
	if err := s.send(ctx, admin.Request{Method: "GET", Path: checkpointsPath, Query: query}, &page); err != nil || len(page.Checkpoints) == 0 {
		return wire.Checkpoint{}, max(page.Revision, page.DeletedSequence), err
	}
	return page.Checkpoints[0], max(page.Revision, page.DeletedSequence), nil
}

// write stores value under the grant with the given token, within --timeout.
func (s Store) write(ctx context.Context, token uint64, value []byte) error {
	s.RetryUntil = time.Now().Add(s.App.Timeout)
	for {
		stored, sequence, err := s.Read(ctx)
		if err != nil {
			return err
		}
		// An earlier process may have a write in flight. Its sequence came from a revision that is not
		// above this one, so it cannot replace this write.
		if stored.Token == token {
			sequence = max(sequence, stored.Sequence)
		}
		err = s.Put(ctx, wire.CheckpointRequest{Key: s.Key, Token: token, Sequence: sequence + 1, Value: value})
		if !errors.Is(err, fsm.ErrETagMismatch) {
			return err
		}
		if !time.Now().Before(s.RetryUntil) {
			return fmt.Errorf("other processes kept writing the checkpoint of %q for %v: let them take turns, or increase --timeout", s.Key, s.App.Timeout)
		}
	}
}

// Put sends one write. A stale token is an error with the code ExitLeaseLost.
func (s Store) Put(ctx context.Context, body wire.CheckpointRequest) error {
	err := s.send(ctx, admin.Request{Method: "PUT", Path: checkpointsPath, Body: body}, nil)
	if errors.Is(err, fsm.ErrStaleToken) {
		return cli.WithExitCode(cli.ExitLeaseLost, fmt.Errorf("lost the lease on %q: %w", s.Key, err))
	}
	return err
}

// send sends a request that is safe to repeat, and so needs no idempotency key.
func (s Store) send(ctx context.Context, req admin.Request, out any) error {
	timeout := s.App.TimeoutWithin(ctx)
	for {
		_, err := s.App.Send(ctx, s.Client, req, timeout, out)
		left := time.Until(s.RetryUntil)
		if err == nil || !cli.IsTransient(err) || left < 2*checkpointRetry || syncutil.Sleep(ctx, checkpointRetry) != nil {
			return err
		}
		timeout = min(timeout, left-checkpointRetry)
	}
}
