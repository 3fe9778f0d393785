package node

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/nodepb"
)

// bootstrapCommitment binds a node without state to one bootstrap set. The node is released
// by proof that the initiator has permanently abandoned the attempt; see also releaseIfOrphaned.
// The wire protocol and the file name call it a promise.
type bootstrapCommitment struct {
	Format    int      `json:"format"`
	ClusterID string   `json:"cluster_id,omitempty"` // empty if there is no commitment
	Initiator string   `json:"asker,omitempty"`      // the only node that may bootstrap this cluster
	Members   []string `json:"members,omitempty"`
	// Version is the newest state version that all members support.
	Version uint32 `json:"version,omitempty"`
	// Abandoned lists the cluster IDs of this node's own failed attempts. They are never
	// bootstrapped.
	Abandoned []string `json:"abandoned,omitempty"`
}

// pending reports whether peer shows that the attempt is in progress or has succeeded.
func (c bootstrapCommitment) pending(peer *nodepb.Peer) bool {
	return peer.ClusterId == c.ClusterID || peer.NodeId == c.Initiator && peer.PromisedTo == c.ClusterID
}

// commitmentStore keeps the commitment in the data directory. The identity file records that
// one exists, so a node that has lost the file is not treated as uncommitted.
type commitmentStore struct {
	dir   *datadir.Dir
	ident *datadir.Identity

	mu      sync.Mutex
	current bootstrapCommitment
	closed  bool // the node is shutting down
}

func openCommitmentStore(f *datadir.Dir, ident *datadir.Identity) (*commitmentStore, error) {
	p := &commitmentStore{dir: f, ident: ident}
	found, err := f.Read(datadir.PromiseFile, &p.current)
	switch {
	case err != nil:
	case found: // a crash may have come before the identity was updated
		err = ident.SetPromised()
	case ident.Promised():
		err = &datadir.Error{Dir: f.Root, Kind: datadir.ErrDamaged, Text: datadir.PromiseFile + " is missing, but this node has committed to a bootstrap set: " +
			"a second commitment could bootstrap two clusters; restore the file or, if no cluster was bootstrapped, start with an empty data directory"}
	}
	return p, err
}

func (p *commitmentStore) get() bootstrapCommitment {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.current
}

// commit makes a commitment durable; the caller may report it only afterwards. Repeating a
// commitment succeeds.
func (p *commitmentStore) commit(want bootstrapCommitment) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.current.ClusterID == want.ClusterID:
		return nil
	case p.closed:
		return errors.New("the node is shutting down")
	case p.current.ClusterID != "":
		return fmt.Errorf("already committed to the cluster that node %s is bootstrapping", p.current.Initiator)
	}
	want.Abandoned = p.current.Abandoned
	return p.set(want)
}

// close refuses all further commitments, and reports whether the node is free of one.
func (p *commitmentStore) close() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	return p.current.ClusterID == ""
}

// abandon permanently gives up an attempt that this node initiated.
func (p *commitmentStore) abandon(clusterID string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current.ClusterID != clusterID {
		return nil
	}
	return p.set(bootstrapCommitment{Abandoned: append(slices.Clone(p.current.Abandoned), clusterID)})
}

// release drops the commitment if its initiator has abandoned the attempt.
func (p *commitmentStore) release(initiator string, abandoned []string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current.Initiator != initiator || p.current.ClusterID == "" || !slices.Contains(abandoned, p.current.ClusterID) {
		return nil
	}
	return p.set(bootstrapCommitment{Abandoned: p.current.Abandoned})
}

func (p *commitmentStore) set(c bootstrapCommitment) error {
	c.Format = datadir.Format
	if err := p.dir.Write(datadir.PromiseFile, c); err != nil {
		return err
	}
	if err := p.ident.SetPromised(); err != nil {
		return err
	}
	p.current = c
	return nil
}
