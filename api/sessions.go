package api

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"iter"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/fsm/fsmpb"
	"github.com/miwnode/miwnode/internal/apiclient"
	"github.com/miwnode/miwnode/internal/leaselist"
	"github.com/miwnode/miwnode/node"
)

// openSession opens a session for a client. The ID is a secret of 128 random bits, and anyone
// who knows it can act for the session.
func (c *call) openSession() (any, int, error) {
	var req OpenSessionRequest
	if err := decodeJSON(c.body, &req); err != nil {
		return nil, 0, err
	}
	limit := c.node.View().Cluster().MaxSessionTTL
	if req.TTL == 0 {
		return nil, 0, invalid(`ttl is missing: give a duration such as "10s", from %v to %v`, fsm.MinSessionTTL, limit)
	}
	if d := time.Duration(req.TTL); d < fsm.MinSessionTTL || d > limit {
		return nil, 0, invalid("ttl is %v: it must be between %v and %v", d, fsm.MinSessionTTL, limit)
	}
	ttl, err := millis("ttl", req.TTL, limit)
	if err != nil {
		return nil, 0, err
	}
	op := &fsm.OpenSession{SessionId: newSessionID(), TtlMs: ttl, Name: req.Name, ViaNodeId: c.node.ID()}
	for _, k := range slices.Sorted(maps.Keys(req.Labels)) {
		op.Labels = append(op.Labels, &fsmpb.Label{Key: k, Value: req.Labels[k]})
	}
	if req.Instance {
		op.InstanceId = "http:" + cmp.Or(req.Name, "session") + ":" + uuid.NewString()
	}
	res, err := c.propose(op)
	if err != nil {
		return nil, 0, err
	}
	c.noteRemoteClient(time.Duration(req.TTL))
	resp := Session{
		Revision: res.GetRevision(), SessionID: op.SessionId, InstanceID: op.InstanceId, TTL: Duration(ttl) * Duration(time.Millisecond),
	}
	// A retry with the same Idempotency-Key returns the session of the first request.
	if first := res.GetSessionId(); first != "" && first != op.SessionId {
		s, live := c.node.View().Session(first)
		if !live {
			return nil, 0, fsm.Errorf(fsm.CodeSessionExpired, "the session that this Idempotency-Key opened is gone")
		}
		resp.SessionID, resp.InstanceID = s.ID, s.InstanceID
	}
	resp.TrustedFor = Duration(c.node.TrustedFor(time.Duration(resp.TTL)))
	return resp, http.StatusCreated, nil
}

// remoteClientNoter is an optional part of Node.
type remoteClientNoter interface{ NoteRemoteClient(ttl time.Duration) }

var _ remoteClientNoter = (*node.Node)(nil)

// noteRemoteClient tells the node about a session that was not opened over a unix socket. Its
// holder may outlive an ephemeral cluster.
func (c *call) noteRemoteClient(ttl time.Duration) {
	_, local := c.r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
	if n, ok := c.node.(remoteClientNoter); ok && !local {
		n.NoteRemoteClient(ttl)
	}
}

func newSessionID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never returns an error
	return hex.EncodeToString(b[:])
}

// keepAlive renews a session and lists its leases.
func (c *call) keepAlive() (any, int, error) {
	if err := decodeJSON(c.body, &struct{}{}); err != nil {
		return nil, 0, err
	}
	if known := c.r.Header.Get(apiclient.LeasesRevisionHeader); known != "" {
		return c.keepAliveKnowing(known)
	}
	ka, err := c.node.KeepAlive(c.context(), c.r.PathValue("id"))
	if err != nil {
		return nil, 0, err
	}
	return KeptAlive{
		Revision: ka.Revision, TTL: Duration(ka.TTL), TrustedFor: Duration(ka.TrustedFor),
		Leases: keptLeases(slices.Values(ka.Leases), len(ka.Leases)),
	}, http.StatusOK, nil
}

// keepAliveKnowing renews a session, and lists its leases only if they differ from the list
// with the revision in header.
func (c *call) keepAliveKnowing(header string) (any, int, error) {
	known, err := strconv.ParseUint(header, 10, 64)
	if err != nil {
		return nil, 0, invalid("%s is %.100q: it must be the leases_revision of a keep-alive, or 0", apiclient.LeasesRevisionHeader, header)
	}
	id := c.r.PathValue("id")
	ka, err := c.node.KeepAlive(leaselist.Omit(c.context()), id)
	if err != nil {
		return nil, 0, err
	}
	// Only a view from after the confirmation is certain to have every change that the leader knew.
	view := c.node.View()
	if view.Revision() < ka.Revision { // only in another implementation of Node
		return nil, 0, fsm.Errorf(fsm.CodeNotReady, "the replica lags behind the keep-alive; retry")
	}
	s, live := view.Session(id)
	if !live {
		return nil, 0, fsm.Errorf(fsm.CodeSessionExpired, "the session has ended; open a new one")
	}
	resp := KeptAlive{
		Revision: view.Revision(), TTL: Duration(ka.TTL), TrustedFor: Duration(ka.TrustedFor),
		LeasesRevision: s.ChangedRevision,
		Unchanged:      known != 0 && known == s.ChangedRevision,
	}
	if !resp.Unchanged {
		resp.Leases = keptLeases(view.SessionLeases(id), s.LeaseCount())
	}
	return resp, http.StatusOK, nil
}

// keptLeases converts n leases. The result is never nil.
func keptLeases(leases iter.Seq[*fsm.Lease], n int) []KeptLease {
	all := make([]KeptLease, 0, n)
	for l := range leases {
		kept := KeptLease{Key: l.Key, Token: l.Token, State: l.State.String(), Group: l.Group}
		if l.Group != "" {
			kept.Workload = strings.TrimPrefix(l.Key, fsm.WorkloadKey(l.Group, ""))
		}
		all = append(all, kept)
	}
	return all
}

// closeSession closes a session and releases its leases.
func (c *call) closeSession() (any, int, error) {
	if err := decodeJSON(c.body, &struct{}{}); err != nil {
		return nil, 0, err
	}
	if _, err := c.propose(&fsm.CloseSession{SessionId: c.r.PathValue("id"), Reason: fsm.CloseClosed}); err != nil {
		return nil, 0, err
	}
	return nil, http.StatusNoContent, nil
}
