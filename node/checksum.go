package node

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"sort"
	"sync"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/nodepb"
)

// checksumsKept is the least number of recent entries that can be compared.
const checksumsKept = 16 << 10

var checksumTable = crc32.MakeTable(crc32.Castagnoli)

// checksum describes a replica at one revision. Nodes of different versions
// compare checksums, so their computation must not change.
type checksum struct {
	revision uint64
	// entries is the sum over the entries applied since the replica was loaded.
	// Replicas load different snapshots, so only differences are comparable.
	entries uint64
	// grants is the sum over the leases that are held. It depends on the state
	// alone, and so also shows a difference that came with a snapshot.
	grants uint64
}

// checksumHistory is the recent checksums of a replica. A value never changes.
type checksumHistory struct {
	loadID string     // new each time the replica is loaded
	sums   []checksum // by revision; never empty
}

func (h checksumHistory) first() uint64  { return h.sums[0].revision }
func (h checksumHistory) last() checksum { return h.sums[len(h.sums)-1] }

// summarize returns the checksums of as much of the range as the history covers.
// To is 0 if it covers none of it.
func (h checksumHistory) summarize(from, to uint64) *nodepb.ChecksumReply {
	r := &nodepb.ChecksumReply{LoadId: h.loadID}
	if from, to = max(from, h.first()), min(to, h.last().revision); from <= to {
		r.From, r.To = from, to
		r.Entries, r.Grants = h.at(to).entries-h.at(from).entries, h.at(to).grants
	}
	return r
}

func (h checksumHistory) at(revision uint64) checksum {
	return h.sums[sort.Search(len(h.sums), func(i int) bool { return h.sums[i].revision > revision })-1]
}

// contradicts reports whether a peer has other checksums for a range that both cover.
func (h checksumHistory) contradicts(peer *nodepb.ChecksumReply) bool {
	own := h.summarize(peer.From, peer.To)
	return own.From == peer.From && own.To == peer.To && (own.Entries != peer.Entries || own.Grants != peer.Grants)
}

// checksumRecorder keeps the history. Only raft's apply goroutine changes it.
type checksumRecorder struct {
	buf []byte

	mu      sync.Mutex
	current checksumHistory
}

func (r *checksumRecorder) history() checksumHistory {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.current
}

// loaded starts a new history from a state that was not reached by applying entries.
func (r *checksumRecorder) loaded(v *fsm.View) {
	sum := checksum{revision: v.Revision()}
	for l := range v.Leases("", "") {
		if l.State != fsm.Barred {
			sum.grants += r.grantChecksum(l.Key, l.Token, l.Who)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.current = checksumHistory{loadID: uuid.NewString(), sums: []checksum{sum}}
}

func (r *checksumRecorder) applied(entry *raft.Log, events []*fsm.Event) {
	sum := r.history().last()
	sum.revision = entry.Index
	r.buf = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(r.buf[:0], entry.Index), entry.Term)
	sum.entries += uint64(crc32.Update(crc32.Checksum(r.buf, checksumTable), checksumTable, entry.Data))
	for _, e := range events {
		switch e.Type {
		case fsm.EventLeaseGranted:
			sum.grants += r.grantChecksum(e.Key, e.Token, e.Who)
		case fsm.EventLeaseEnded:
			sum.grants -= r.grantChecksum(e.Key, e.Token, e.Who)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.current.sums) == 2*checksumsKept {
		r.current.sums = slices.Clone(r.current.sums[checksumsKept:])
	}
	r.current.sums = append(r.current.sums, sum)
}

func (r *checksumRecorder) grantChecksum(key string, token uint64, who *fsm.Identity) uint64 {
	r.buf = binary.BigEndian.AppendUint64(r.buf[:0], token)
	for _, s := range [...]string{key, who.NodeID, who.InstanceID, who.Name} {
		r.buf = append(append(r.buf, s...), 0)
	}
	return uint64(crc32.Checksum(r.buf, checksumTable))
}
