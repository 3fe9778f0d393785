package artifacts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/internal/shared/workercode"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// Fetch copies an artifact from the other members into a store that lacks it, and verifies it.
func (t *Transfers) Fetch(ctx context.Context, d artifact.Digest, into *artifact.Store) error {
	if into.Has(d) {
		return nil
	}
	select {
	case t.fetches <- struct{}{}:
		defer func() { <-t.fetches }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	peers, away := t.sources()
	err := t.fetch(ctx, d, into, peers, away)
	if !errors.Is(err, artifact.ErrMismatch) {
		return err
	}
	// Either partial data from an earlier call or one member's copy is damaged.
	var damaged, other, last error
	for _, peer := range peers {
		if last = t.fetch(ctx, d, into, []string{peer}, away); last == nil || ctx.Err() != nil {
			return last
		}
		switch {
		case errors.Is(last, artifact.ErrMismatch):
			t.Log.Warn("a member's copy of an artifact is damaged", "member", peer, "sha256", d.String())
			damaged = last
		case !errors.Is(last, artifact.ErrNotFound):
			other = last
		}
	}
	return cmp.Or(other, damaged, last)
}

// sources returns the members that may have an artifact: live ones first, in random order
// within each gossip state. away lists the members that are dead or have left.
func (t *Transfers) sources() (peers, away []string) {
	members := t.callbacks.Sources()
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	rank := func(m Source) int { return slices.Index([]string{"alive", "suspect", ""}, m.Gossip) }
	slices.SortStableFunc(members, func(x, y Source) int { return rank(x) - rank(y) })
	for _, m := range members {
		switch {
		case m.NodeID == t.Ident.ID:
		case rank(m) >= 0:
			peers = append(peers, m.NodeID)
		case protocol.IsMember(t.Raft.Servers(), m.NodeID):
			away = append(away, m.NodeID)
		}
	}
	return peers, away
}

// fetch tries the peers in turn until one has sent the rest of the artifact.
func (t *Transfers) fetch(ctx context.Context, d artifact.Digest, into *artifact.Store, peers, away []string) error {
	return into.Fill(ctx, d, artifact.MaxSize, func(p *artifact.Part) error {
		absent := len(away) == 0
		var why []string
		for _, peer := range peers {
			err := t.pull(ctx, d, p, peer)
			if err == nil {
				return nil
			}
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			absent = absent && errors.Is(err, fsm.ErrNotFound)
			why = append(why, fmt.Sprintf("%s: %v", peer, err))
		}
		for _, id := range away {
			why = append(why, id+": unreachable")
		}
		if absent {
			return fmt.Errorf("%w: %s is on none of the other %d nodes", artifact.ErrNotFound, d, len(peers))
		}
		return fmt.Errorf("get artifact %s from another node: %s", d, strings.Join(why, "; "))
	})
}

// pull fetches the missing part of p from one peer.
func (t *Transfers) pull(ctx context.Context, d artifact.Digest, p *artifact.Part, peer string) error {
	for restarted := false; ; {
		reply, err := t.read(ctx, d, p.Offset(), peer)
		if err != nil {
			return err
		}
		switch {
		case reply.Size < 0 || reply.Size > artifact.MaxSize:
			return fmt.Errorf("the peer reports %d bytes, but the limit is %d", reply.Size, int64(artifact.MaxSize))
		case p.Offset() > reply.Size && !restarted:
			// The partial data is longer than the artifact, so it is not this artifact.
			if err := p.Reset(); err != nil {
				return err
			}
			restarted = true
			continue
		case p.Offset()+int64(len(reply.Data)) > reply.Size:
			return errors.New("the peer sent more data than the size it reported")
		}
		if _, err := p.Write(reply.Data); err != nil {
			return err
		}
		if p.Offset() == reply.Size {
			return nil
		}
		if len(reply.Data) == 0 {
			return fmt.Errorf("the peer sent no data at offset %d of %d", p.Offset(), reply.Size)
		}
	}
}

func (t *Transfers) read(ctx context.Context, d artifact.Digest, offset int64, peer string) (*nodepb.ReadArtifactReply, error) {
	ctx, cancel := context.WithTimeout(ctx, chunkTimeout)
	defer cancel()
	reply := &nodepb.ReadArtifactReply{}
	return reply, t.Call(ctx, peer, protocol.MethodReadArtifact, &nodepb.ReadArtifactRequest{Sha256: d[:], Offset: offset}, reply)
}

// Collect gets verified copies of the artifacts that view refers to into
// store. Only the current code of a worker is required: earlier versions may have
// been lost, and the next one may never have been loaded.
func (t *Transfers) Collect(ctx context.Context, view *fsm.View, store *artifact.Store) ([]artifact.Digest, error) {
	required := recovery.CurrentCode(view)
	var digests []artifact.Digest
	for _, name := range slices.Sorted(maps.Keys(workercode.Referenced(view))) {
		d, err := artifact.ParseDigest(name)
		if err != nil {
			continue // a function, or a source that has not been loaded
		}
		if err = store.Renew(d); errors.Is(err, artifact.ErrNotFound) {
			err = t.Fetch(ctx, d, store)
		}
		switch w := required[name]; {
		case err == nil:
			digests = append(digests, d)
		case ctx.Err() != nil:
			return nil, fmt.Errorf("backup: fetch artifact %s: %w", d, context.Cause(ctx))
		case w != nil:
			return nil, fsm.Errorf(fsm.CodeWrongState, "cannot back up the code of worker %s (%s): %v; start a node that has it, or reload or delete the worker", w.Name, w.ID, err)
		}
	}
	return digests, nil
}
