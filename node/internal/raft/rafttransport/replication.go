package rafttransport

import (
	"errors"
	"io"
	"net"
	"os"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

const (
	// maxAppendBytes limits the entry data in one request. Raft limits only the
	// number of entries.
	maxAppendBytes = 1 << 20
	// heartbeatsPerCall is how many heartbeats a voter gets for one call from raft.
	heartbeatsPerCall = 4
	// minLinkRate is the lowest throughput, in bytes per second, at which a follower is
	// guaranteed to catch up.
	minLinkRate = 128 << 10
)

func isHeartbeat(q *raft.AppendEntriesRequest) bool {
	return q.PrevLogEntry == 0 && len(q.Entries) == 0 && q.LeaderCommitIndex == 0
}

// limitCommitIndex lowers the commit index to the last entry that the request proves to match.
// Otherwise raft commits up to the end of the follower's log, which may hold stale entries of
// an earlier term.
func limitCommitIndex(q *raft.AppendEntriesRequest) {
	q.LeaderCommitIndex = min(q.LeaderCommitIndex, q.PrevLogEntry+uint64(len(q.Entries)))
}

// appendPart returns the request for the entries of q from offset on, as many as
// fit maxAppendBytes and at least one if there is any.
func appendPart(q *raft.AppendEntriesRequest, offset int) *raft.AppendEntriesRequest {
	part := *q
	if offset > 0 {
		part.PrevLogEntry, part.PrevLogTerm = q.Entries[offset-1].Index, q.Entries[offset-1].Term
	}
	part.Entries = q.Entries[offset:]
	size := 0
	for i, entry := range part.Entries {
		if size += len(entry.Data); size > maxAppendBytes && i > 0 {
			part.Entries = part.Entries[:i]
			break
		}
	}
	limitCommitIndex(&part)
	return &part
}

// AppendEntries implements raft.Transport. It sends a large batch in parts.
func (t *Transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) error {
	if isHeartbeat(q) {
		return t.heartbeat(id, to, q, r)
	}
	if err := t.awaitBatch(id, q); err != nil {
		return err
	}
	if err := t.awaitConfiguration(id, q); err != nil {
		return err
	}
	for sent := 0; ; {
		part := appendPart(q, sent)
		var response raft.AppendEntriesResponse
		if err := t.append(id, to, part, &response); err != nil {
			if sent == 0 {
				return err
			}
			// Raft takes the acknowledged entries from the request and continues after them.
			q.Entries = q.Entries[:sent]
			return nil
		}
		*r = response
		if sent += len(part.Entries); sent == len(q.Entries) || !r.Success {
			return nil
		}
	}
}

// awaitConfiguration withholds an uncommitted configuration from a peer that has no vote in
// it. If only a demoted voter had the entry, it would not campaign, and its longer log would
// keep it from voting for the others. Waiting cannot block the commit, which does not depend
// on that peer.
func (t *Transport) awaitConfiguration(id raft.ServerID, q *raft.AppendEntriesRequest) error {
	var config *raft.Log
	for _, entry := range q.Entries {
		if entry.Type == raft.LogConfiguration {
			config = entry
		}
	}
	if config == nil {
		return nil
	}
	t.mu.Lock()
	r := t.raft
	t.mu.Unlock()
	// Raft starts to replicate a new configuration before GetConfiguration reports it, so check
	// the entry too. Skip that check for an entry of an earlier term: a later entry may have
	// promoted the peer, and the commit may then need its acknowledgement.
	noVote := config.Term == q.Term && !protocol.IsVoter(raft.DecodeConfiguration(config.Data).Servers, string(id))
	lacksVote := func() bool {
		return noVote || !protocol.IsVoter(r.GetConfiguration().Configuration().Servers, string(id))
	}
	for r != nil && r.CommitIndex() < config.Index && lacksVote() {
		if r.CurrentTerm() != q.Term || r.State() != raft.Leader {
			return ErrTermOver
		}
		select {
		case <-time.After(commitPoll):
		case <-t.closing:
			return raft.ErrTransportShutdown
		}
	}
	return nil
}

// append sends one request. It returns the response to raft only after the entries in the
// request are durable on this node. Raft already counts the leader's copy, so without that
// wait it could commit an entry that is not on the disks of a majority. See asyncAppender in
// package raftstore.
func (t *Transport) append(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) error {
	if err := t.awaitPeer(id, q.Term); err != nil {
		return err
	}
	if err := t.checkTerm(q.Term); err != nil {
		return err
	}
	t.recordSend(id, q)
	start := time.Now()
	if err := t.trackCall(id, func() error { return t.NetworkTransport.AppendEntries(id, to, q, r) }); err != nil {
		return err
	}
	t.limitDelay(id, time.Since(start))
	t.SetSlow(id, false)
	if n := len(q.Entries); n > 0 {
		if err := t.durable(q.Entries[n-1].Index, t.closing); err != nil {
			return err
		}
	}
	t.recordResponse(id, to, q, r, false)
	return nil
}

// heartbeat sends a heartbeat. For a subscribed learner it keeps sending them until one fails:
// raft has no use for a learner's responses, and would wait on a timer of its own for each. To save
// those timers, it also sends a voter up to heartbeatsPerCall heartbeats before it returns.
func (t *Transport) heartbeat(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) error {
	t.pace(id)
	for sent := 1; ; sent++ {
		if err := t.sendHeartbeat(id, to, q, r); err != nil {
			return err
		}
		if t.awaitHeartbeat(id, q.Term) {
			continue
		}
		t.Responded.Send()
		if sent >= heartbeatsPerCall || !t.awaitVoterHeartbeat(id) {
			return nil
		}
	}
}

// awaitVoterHeartbeat reports whether the next heartbeat to a voter is due and can be sent without raft.
func (t *Transport) awaitVoterHeartbeat(id raft.ServerID) bool {
	wanted := func() bool {
		return t.raft.State() == raft.Leader && protocol.IsVoter(t.raft.GetConfiguration().Configuration().Servers, string(id))
	}
	// Raft sees no response until the call returns, so its leader lease must outlast all heartbeats
	// of the call, which may take too long in a slow cluster. Without heartbeatGap, they would be
	// sent back to back.
	mayRepeat := t.LongLease.Load() && t.heartbeatGap != 0 && !t.latency.Slow()
	if !mayRepeat || !wanted() {
		return false
	}
	t.pace(id)
	return wanted()
}

func (t *Transport) sendHeartbeat(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) error {
	if err := t.checkTerm(q.Term); err != nil {
		return err
	}
	send := retryPooled(func() error { return t.NetworkTransport.AppendEntries(id, to, q, r) }, closedErrors...)
	if err := t.trackCall(id, t.timed(id, send)); err != nil {
		t.markLost(id)
		return err
	}
	t.SetSlow(id, !r.Success && r.Term == q.Term)
	if r.Term > q.Term {
		return ErrTermOver // raft would count the response as support
	}
	t.recordResponse(id, to, q, r, true)
	return nil
}

// InstallSnapshot implements raft.Transport. The entries after the snapshot are kept during
// the transfer, and for the same time again so that the peer can receive them. Otherwise a
// peer on a slow link would always need the next snapshot.
func (t *Transport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, q *raft.InstallSnapshotRequest, r *raft.InstallSnapshotResponse, data io.Reader) error {
	if err := t.awaitPeer(id, q.Term); err != nil {
		return err
	}
	if err := t.checkTerm(q.Term); err != nil {
		return err
	}
	start := time.Now()
	t.hold(id, logHold{from: q.LastLogIndex})
	defer func() { t.hold(id, logHold{from: q.LastLogIndex, until: time.Now().Add(time.Since(start))}) }()
	return t.NetworkTransport.InstallSnapshot(id, to, q, r, data)
}

// logHold keeps a leader from compacting the entries from an index on.
type logHold struct {
	from  uint64
	until time.Time // zero during the transfer
}

func (t *Transport) hold(id raft.ServerID, h logHold) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.holds[id] = h
}

// compactable lowers the last index to delete to what the holds allow. Only a
// leader has holds, and a leader deletes entries only to compact.
func (t *Transport) compactable(to uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, h := range t.holds {
		if !h.until.IsZero() && time.Now().After(h.until) || t.raft.State() != raft.Leader {
			delete(t.holds, id)
		} else {
			to = min(to, h.from-1)
		}
	}
	return to
}

// heldLog is a log store whose compaction respects the holds.
type heldLog struct {
	raft.LogStore
	transport *Transport
}

// DeleteRange implements raft.LogStore.
func (l heldLog) DeleteRange(from, to uint64) error {
	if to = l.transport.compactable(to); to < from {
		return nil
	}
	return l.LogStore.DeleteRange(from, to)
}

// checkTerm fails once this node has left or resigned the term. Raft's replication
// goroutines outlive their term, and may have built a request from a log that the
// next leader has overwritten in part. The term changes before the log does.
func (t *Transport) checkTerm(term uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Resigned.Load() == term || t.raft != nil && t.raft.CurrentTerm() != term {
		return ErrTermOver
	}
	return nil
}

// scaledTimeouts is a stream layer on which a request's timeout grows with its size, and with
// the measured delays.
type scaledTimeouts struct {
	raft.StreamLayer
	latency *latency.Meter
}

// Dial implements raft.StreamLayer.
func (l scaledTimeouts) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := l.StreamLayer.Dial(to, timeout+2*l.latency.ExtraForIO())
	if err != nil {
		return nil, err
	}
	return &scaledConn{Conn: conn, latency: l.latency}, nil
}

// scaledConn extends its deadline by the time that each write takes at
// minLinkRate. One goroutine uses it at a time.
type scaledConn struct {
	net.Conn
	latency  *latency.Meter
	deadline time.Time
}

func (c *scaledConn) SetDeadline(t time.Time) error {
	c.deadline = t
	if !t.IsZero() {
		t = t.Add(c.latency.ExtraForIO())
	}
	return c.Conn.SetDeadline(t)
}

// Read keeps waiting if the delays have grown since the deadline was set. A new connection would
// take several round trips.
func (c *scaledConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		if c.latency.Refresh(); time.Since(c.deadline) >= c.latency.ExtraForIO() || c.SetDeadline(c.deadline) != nil {
			return n, err
		}
	}
}

func (c *scaledConn) Write(b []byte) (int, error) {
	if !c.deadline.IsZero() {
		if err := c.SetDeadline(c.deadline.Add(time.Duration(len(b)) * time.Second / minLinkRate)); err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(b)
}
