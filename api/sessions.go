package api

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"maps"
	"net/http"
	"slices"
	"time"
	"uuid"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/wire"
)

// openSession opens a session for a client. The ID is a secret of 128 random bits, and anyone
// who knows it can act for the session.
func (c *call) openSession(req wire.OpenSessionRequest) (any, int, error) {
	limit := c.node.View().Cluster().MaxSessionTTL
	if req.TTL == 0 {
		return nil, 0, invalid(`ttl is missing: give a duration such as "10s", from %v to %v`, fsm.MinSessionTTL, limit)
	}
	if d := time.Duration(req.TTL); d < fsm.MinSessionTTL || d > limit {
		return nil, 0, invalid("ttl is %v: it must be between %v and %v", d, fsm.MinSessionTTL, limit)
	}
	if err := c.node.CheckClientTTL(time.Duration(req.TTL)); err != nil {
		return nil, 0, err
	}
	ttl, err := millis("ttl", req.TTL, limit)
	if err != nil {
		return nil, 0, err
	}
	op := &fsm.OpenSession{SessionId: newSessionID(), TtlMs: ttl, Name: req.Name, ViaNodeId: c.node.ID()}
	if err := c.admitSession(op.SessionId); err != nil {
		return nil, 0, err
	}
	for _, k := range slices.Sorted(maps.Keys(req.Labels)) {
		op.Labels = append(op.Labels, &fsmpb.Label{Key: k, Value: req.Labels[k]})
	}
	if req.Instance {
		op.InstanceId = "http:" + cmp.Or(req.Name, "session") + ":" + uuid.New().String()
	}
	began := c.h.load.begin()
	res, err := c.propose(op)
	c.h.load.end(began, 0)
	if err != nil {
		c.h.conns.unreserve(op.SessionId)
		return nil, 0, err
	}
	resp := wire.Session{
		Revision: res.GetRevision(), SessionID: op.SessionId, InstanceID: op.InstanceId, TTL: wire.Duration(ttl) * wire.Duration(time.Millisecond),
	}
	// A retry with the same Idempotency-Key returns the session of the first request.
	if first := res.GetSessionId(); first != "" && first != op.SessionId {
		c.h.conns.unreserve(op.SessionId)
		s, live := c.node.View().Session(first)
		if !live {
			return nil, 0, fsm.Errorf(fsm.CodeSessionExpired, "an earlier request with this Idempotency-Key opened a session, which has ended: retry with a new key")
		}
		resp.SessionID, resp.InstanceID = s.ID, s.InstanceID
	}
	c.reserveConnection(resp.SessionID)
	resp.TrustedFor = wire.Duration(c.node.TrustedFor(time.Duration(resp.TTL)))
	return resp, http.StatusCreated, nil
}

func newSessionID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never returns an error
	return hex.EncodeToString(b[:])
}

// closeSession closes a session and releases its leases.
func (c *call) closeSession() (any, int, error) {
	if err := decodeJSON(c.body, &struct{}{}); err != nil {
		return nil, 0, err
	}
	id := c.r.PathValue("id")
	defer c.h.conns.unreserve(id) // if the close fails, a keep-alive can reserve the connection again
	if _, err := c.propose(&fsm.CloseSession{SessionId: id, Reason: fsm.CloseClosed}); err != nil {
		return nil, 0, err
	}
	return nil, http.StatusNoContent, nil
}
