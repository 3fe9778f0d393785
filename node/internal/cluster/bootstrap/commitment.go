package bootstrap

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// Commitment binds a node without state to one bootstrap set. The node is released
// by proof that the initiator has permanently abandoned the attempt; see also CheckInitiator.
// The wire protocol and the file name call it a promise.
type Commitment struct {
	Format    int      `json:"format"`
	ClusterID string   `json:"cluster_id,omitempty"` // empty if there is no commitment
	Initiator string   `json:"asker,omitempty"`      // the only node that may bootstrap this cluster
	Members   []string `json:"members,omitempty"`
	// Version is the newest state version that all members support.
	Version uint32 `json:"version,omitempty"`
	// Abandoned lists the cluster IDs of this node's own failed attempts. They are never
	// bootstrapped.
	Abandoned []string `json:"abandoned,omitempty"`
	// Recovery is the open promise of a member, or nil.
	Recovery *RecoveryPromise `json:"recovery,omitempty"`
}

// RecoveryPromise binds a survivor to one attempt at an automatic recovery.
type RecoveryPromise struct {
	Attempt *nodepb.RecoveryAttempt `json:"attempt"`
	Log     *nodepb.SurvivorLog     `json:"log"` // the survivor's own
}

// Pending reports whether peer shows that the attempt is in progress or has succeeded.
func (c Commitment) Pending(peer *nodepb.Peer) bool {
	return peer.ClusterId == c.ClusterID || peer.NodeId == c.Initiator && peer.PromisedTo == c.ClusterID
}

// Store keeps the commitment in the data directory. The identity file records that
// one exists, so a node that has lost the file is not treated as uncommitted.
type Store struct {
	dir   *datadir.Dir
	ident *datadir.Identity

	mu      sync.Mutex
	current Commitment
	closed  bool // the node is shutting down
}

// OpenStore loads the commitment.
func OpenStore(f *datadir.Dir, ident *datadir.Identity) (*Store, error) {
	p := &Store{dir: f, ident: ident}
	found, err := f.Read(datadir.CommitmentFile, &p.current)
	switch {
	case err != nil:
	case p.current.Recovery != nil && p.current.Recovery.Attempt.GetClusterId() == "":
		err = &datadir.Error{Dir: f.Root, Kind: datadir.ErrDamaged, Text: datadir.CommitmentFile + " has an incomplete promise; start with an empty data directory"}
	case found: // a crash may have come before the identity was updated
		err = ident.SetCommitted()
	case ident.Committed():
		err = &datadir.Error{Dir: f.Root, Kind: datadir.ErrDamaged, Text: datadir.CommitmentFile + " is missing, but this node has committed to a bootstrap set: " +
			"a second commitment could bootstrap two clusters; restore the file or, if no cluster was bootstrapped, start with an empty data directory"}
	}
	return p, err
}

// Get returns the current commitment.
func (p *Store) Get() Commitment {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.current
}

// Commit makes a commitment durable; the caller may report it only afterwards. Repeating a
// commitment succeeds.
func (p *Store) Commit(want Commitment) error {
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

// Close refuses all further commitments, and reports whether the node is free of one.
func (p *Store) Close() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	return p.current.ClusterID == ""
}

// Abandon permanently gives up an attempt that this node initiated.
func (p *Store) Abandon(clusterID string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current.ClusterID != clusterID {
		return nil
	}
	return p.set(Commitment{Abandoned: append(slices.Clone(p.current.Abandoned), clusterID)})
}

// Release drops the commitment if its initiator has abandoned the attempt.
func (p *Store) Release(initiator string, abandoned []string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current.Initiator != initiator || p.current.ClusterID == "" || !slices.Contains(abandoned, p.current.ClusterID) {
		return nil
	}
	return p.set(Commitment{Abandoned: p.current.Abandoned})
}

// SetRecovery durably makes a promise, or ends it if r is nil.
func (p *Store) SetRecovery(r *RecoveryPromise) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.write(p.current, r)
}

func (p *Store) set(c Commitment) error { return p.write(c, p.current.Recovery) }

func (p *Store) write(c Commitment, r *RecoveryPromise) error {
	c.Format, c.Recovery = datadir.Format, r
	if r != nil {
		c.Format = datadir.RecoveryFormat
	}
	if err := p.dir.Write(datadir.CommitmentFile, c); err != nil {
		return err
	}
	if err := p.ident.SetCommitted(); err != nil {
		return err
	}
	p.current = c
	return nil
}
