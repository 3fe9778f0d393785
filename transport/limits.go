package transport

// limits bounds the inbound connections of a Transport.
type limits struct {
	handshakes int
	streams    [streamClasses]int
}

// streamClass groups inbound streams. Each class has its own limit, so that no
// other traffic can displace raft.
type streamClass int

const (
	classRaft streamClass = iota
	classGossip
	classMemberRPC
	classJoinerRPC // from nodes without a cluster
	streamClasses
)

// limitsFor returns limits that add up to less than half of the given number of
// file descriptors, if that is 512 or more.
func limitsFor(descriptors uint64) limits {
	share := func(divisor, most uint64) int { return int(max(16, min(descriptors/divisor, most))) }
	return limits{handshakes: share(8, 256), streams: [...]int{
		classRaft:      share(32, 128),
		classGossip:    share(32, 256),
		classMemberRPC: share(4, 2048),
		classJoinerRPC: share(32, 256),
	}}
}

func (s *stream) class() streamClass {
	switch {
	case s.kind == KindRaft:
		return classRaft
	case s.kind == KindGossip:
		return classGossip
	case s.peer.ClusterID != "":
		return classMemberRPC
	}
	return classJoinerRPC
}

// Read implements net.Conn and records that the stream is in use.
func (s *stream) Read(p []byte) (int, error) {
	n, err := s.Conn.Read(p)
	if n > 0 {
		s.lastRead.Store(s.t.streams.accepted.Load())
	}
	return n, err
}

// idlerThan orders streams: first those that never sent data, oldest first, then
// the others by how long they have been silent.
func (s *stream) idlerThan(other *stream) bool {
	a, b := s.lastRead.Load(), other.lastRead.Load()
	return a < b || a == b && s.serial < other.serial
}

// makeRoom closes the idlest stream in the class of the new inbound stream s if
// that class is over its limit. Refusing s instead would let idle streams keep peers out.
func (t *Transport) makeRoom(s *stream) {
	class := s.class()
	idlest := t.streams.evict(s, t.limits.streams[class])
	if idlest == nil {
		return
	}
	_ = idlest.Close()
	if suppressed, ok := t.logLimit.Check("evict"); ok {
		t.log.Warn("too many inbound connections: closed the one that was idle longest", "kind", s.kind.String(), "limit", t.limits.streams[class],
			"peer", idlest.peer.NodeID, "remote", idlest.RemoteAddr().String(), "suppressed", suppressed)
	}
}

// evict removes and returns the stream that must make room for s, if any.
func (tab *streamTable) evict(s *stream, limit int) (idlest *stream) {
	tab.mu.Lock()
	defer tab.mu.Unlock()
	others := 0
	for o := range tab.open {
		if o == s || o.dialled || o.class() != s.class() {
			continue
		}
		if others++; idlest == nil || o.idlerThan(idlest) {
			idlest = o
		}
	}
	if others < limit {
		return nil
	}
	delete(tab.open, idlest)
	return idlest
}
