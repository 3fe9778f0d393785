package artifact

import (
	"context"
	"errors"
	"os"
)

// transferKey identifies transfers that run one at a time.
type transferKey struct {
	digest Digest
	url    string // empty for Fill, which owns the digest's part file
}

// transfer is a Fill or a download in progress.
type transfer struct {
	cancel context.CancelCauseFunc
	done   chan struct{}
}

// errStored cancels a transfer whose artifact has been stored.
var errStored = errors.New("the artifact is already stored")

// runTransfer waits for other transfers with the same key and then calls receive, unless the
// artifact is stored by then. If the artifact arrives another way, the context of receive is
// canceled and the transfer succeeds.
func (s *Store) runTransfer(ctx context.Context, key transferKey, receive func(context.Context) error) error {
	for {
		s.mu.Lock()
		other := s.transfers[key]
		if other == nil {
			break
		}
		s.mu.Unlock()
		select {
		case <-other.done:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	t := &transfer{cancel: cancel, done: make(chan struct{})}
	s.transfers[key] = t
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.transfers, key)
		close(t.done)
	}()
	if s.Has(key.digest) {
		return nil
	}
	if err := receive(ctx); !errors.Is(context.Cause(ctx), errStored) {
		return err
	}
	return nil
}

// cancelTransfers cancels the transfers of an artifact that has been stored, and removes its
// part file unless a Fill has it open.
func (s *Store) cancelTransfers(d Digest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, t := range s.transfers {
		if key.digest == d {
			t.cancel(errStored)
		}
	}
	if s.transfers[transferKey{digest: d}] == nil {
		_ = os.Remove(s.Path(d) + partSuffix) // usually there is none
	}
}
