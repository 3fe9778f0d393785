package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/transport"
)

// ErrDuplicateID is wrapped by the error that stops a node whose ID a running member has.
var ErrDuplicateID = errors.New("duplicate node ID")

// duplicates reports whether newcomer is a second process with the ID of member.
// A join request carries no nonce. If member has no cluster yet, only a newcomer
// that has none either counts as its duplicate.
func duplicates(newcomer, member transport.Identity) bool {
	switch {
	case newcomer.NodeID != member.NodeID:
		return false
	case newcomer.ClusterID != "" && newcomer.ClusterID != member.ClusterID:
		return false
	case newcomer.Nonce != "":
		return newcomer.Nonce != member.Nonce
	}
	return newcomer.Boot != member.Boot || newcomer.Addr != member.Addr
}

func duplicateMessage(newcomer, member transport.Identity) string {
	return fmt.Sprintf("node %s is running at %s, so the process at %s is refused: "+
		"to add a node, use another --id (node.Config.ID) and an empty data directory; to replace the running node, stop it first",
		member.NodeID, member.Addr, newcomer.Addr)
}

func duplicateError(message string) error { return fmt.Errorf("%w: %s", ErrDuplicateID, message) }

// checkPeerID refuses peer while another process with its ID responds at the last
// known address. It must run before the peer's boot number is recorded, because a
// higher boot number locks the other process out.
func (j *Joiner) checkPeerID(ctx context.Context, peer transport.Identity) error {
	known, ok := j.Book.Lookup(peer.NodeID)
	if !ok || peer.Addr == known.Addr && peer.Boot <= known.Boot {
		return nil
	}
	t, began := j.Transport.Load(), time.Now()
	if t == nil {
		return &transport.RefusedError{Refusal: transport.RefusedNotServing, Reason: "the node is starting"}
	}
	member, err := j.Identity(), error(nil)
	if peer.NodeID != member.NodeID {
		member, err = j.Identify(ctx, t, known.Addr)
	}
	if err == nil {
		if duplicates(peer, member) {
			return &transport.RefusedError{Refusal: transport.RefusedDuplicateID, Reason: duplicateMessage(peer, member), Known: member}
		}
		return nil
	}
	// A node that accepts no new connections may still respond to raft on an old one.
	if now, _ := j.Book.Lookup(peer.NodeID); now == known && j.respondedSince(peer.NodeID, began) {
		return fsm.Errorf(fsm.CodeNotReady, "node %s at %s still responds to the leader", peer.NodeID, known.Addr)
	}
	return ctx.Err()
}

func (j *Joiner) respondedSince(id string, since time.Time) bool {
	run := j.Raft.Instance.Load()
	if run == nil {
		return false
	}
	at, _ := run.Transport.LastContact(id)
	return at.After(since)
}

// admitUnique is admitConn with a check for duplicate IDs. If this node is in a cluster
// and the peer is not, HandleJoin makes the check instead.
func (j *Joiner) admitUnique(k transport.Kind, peer transport.Identity) error {
	if peer.ClusterID == j.Ident.ClusterID() {
		if err := j.checkPeerID(context.Background(), peer); err != nil {
			return err
		}
		if known, _ := j.Book.Lookup(peer.NodeID); peer.ClusterID == "" && peer.Boot < known.Boot {
			// The higher boot number came from a duplicate that no longer responds.
			j.Book.ForgetBoots(j.Ident.ID)
		}
	}
	return j.admitConn(k, peer)
}

// CheckOriginal keeps a possible copy of a data directory from starting while
// the original runs. This also protects clusters whose members make no check.
func (j *Joiner) CheckOriginal(ctx context.Context) error {
	former, ok := j.Book.Lookup(j.Ident.ID)
	if same, _ := j.Ident.SameHost(); same || !ok {
		return nil
	}
	return j.checkOwnID(ctx, former.Addr)
}

// checkOwnID returns ErrDuplicateID if a member with this node's ID responds at
// addr. It works before the node listens.
func (j *Joiner) checkOwnID(ctx context.Context, addr string) error {
	t, err := transport.NewClient(j.ClientConfig())
	if err != nil {
		return err
	}
	defer t.Close()
	self := j.Identity()
	self.Addr = j.Cfg.Bind
	if member, err := j.Identify(ctx, t, addr); err == nil && duplicates(self, member) {
		return duplicateError(duplicateMessage(self, member))
	}
	return nil
}

// mustExit reports whether a refused handshake shows that this process duplicates
// other and must exit. A process that the cluster has accepted never exits.
func (j *Joiner) mustExit(e *transport.RefusedError, self, other transport.Identity) bool {
	switch {
	case syncutil.IsClosed(j.Life.CaughtUp()), !duplicates(self, other):
		return false
	case other.ClusterID == "":
		// Before bootstrap, peers may disagree about which process came first. Only
		// the one with the newer data directory exits, so that one of them survives.
		return cmp.Or(cmp.Compare(self.Boot, other.Boot), cmp.Compare(self.Nonce, other.Nonce)) > 0
	case j.Ident.Previous.ClusterID == "" && self.ClusterID != "" && self.Boot > other.Boot:
		return false // the leader has just admitted it in place of the other
	case e.Peer.NodeID == self.NodeID:
		return self.ClusterID == "" || j.Ident.Moved != ""
	}
	return e.Refusal == transport.RefusedDuplicateID
}

// UndoMove makes a refused copy need Config.Moved again. Otherwise its next start
// would count as a restart, which proves that the original has stopped.
func (j *Joiner) UndoMove(cause error) {
	if !errors.Is(cause, ErrDuplicateID) || j.Ident.Fresh {
		return
	}
	if err := j.Ident.RestoreLocation(); err != nil {
		j.Log.Error("cannot mark the data directory as a copy: do not start a node on it again", "err", err)
	}
}

// idConflictMemory is how long a refusal is reported as the reason why no leader is known. A
// node without a leader dials its peers every few seconds.
const idConflictMemory = 15 * time.Second

// idConflict records another process that uses this node's ID. The node learns of it from
// peers that prefer that process, or from the process itself.
type idConflict struct {
	mu   sync.Mutex
	last transport.Identity
	at   time.Time // when last was reported; zero if never
}

// handleRefusal is called for every refused handshake.
func (j *Joiner) handleRefusal(e *transport.RefusedError) {
	if e.Refusal == transport.RefusedOtherCluster {
		j.generation.CheckPeer(e.Peer)
		return // another cluster may use the same node IDs
	}
	self := j.Identity()
	other := e.Known
	if e.Peer.NodeID == self.NodeID {
		other = e.Peer // the peer itself is the other process
	}
	if other.NodeID != self.NodeID || other.Nonce == self.Nonce {
		return
	}
	if j.mustExit(e, self, other) {
		j.Fail(duplicateError(duplicateMessage(self, other)))
		return
	}
	if e.Peer.NodeID == self.NodeID && j.Raft.Leader() != "" {
		return // the cluster accepts this process and refuses the other
	}
	if self.ClusterID != "" && (other.ClusterID != self.ClusterID || other.Boot < self.Boot) {
		return // it is in another cluster or an older start; the nodes that refuse it log that
	}
	r := &j.conflict
	r.mu.Lock()
	isNew := r.last.Nonce != other.Nonce || r.at.IsZero()
	r.last, r.at = other, time.Now()
	r.mu.Unlock()
	if isNew {
		j.Log.Error("another process has this node's ID", "what", idConflictMessage(self, other), "told_by", e.PeerAddr)
	}
}

// IDConflictReason explains why peers refuse this node, or returns "" if none has recently
// reported another process with its ID.
func (j *Joiner) IDConflictReason() string {
	r := &j.conflict
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.at.IsZero() || time.Since(r.at) > idConflictMemory {
		return ""
	}
	return idConflictMessage(j.Identity(), r.last)
}

// idConflictMessage describes the conflict and its remedy.
func idConflictMessage(self, other transport.Identity) string {
	const remedy = "stop both, move both data directories aside and start with an empty one, which joins as a new node"
	if other.Boot == self.Boot {
		return fmt.Sprintf("another process with boot %d of this node ID is at %s: there is a copy of this data directory; %s", other.Boot, other.Addr, remedy)
	}
	return fmt.Sprintf("a newer start of this node ID is at %s, boot %d > %d; if you started it, stop this one, and run the node from "+
		"the newer data directory or an empty one; if you did not, there is a copy of this data directory: %s",
		other.Addr, other.Boot, self.Boot, remedy)
}
