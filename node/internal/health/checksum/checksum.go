package checksum

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"sort"
	"sync"
	"uuid"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// checksumsKept is the minimum number of recent entries that can be compared.
const checksumsKept = 16 << 10

var checksumTable = crc32.MakeTable(crc32.Castagnoli)

// Sum describes a replica at one revision. Nodes of different versions
// compare checksums, so their computation must not change.
type Sum struct {
	Revision uint64
	// entries is the sum over the entries applied since the replica was loaded.
	// Replicas load different snapshots, so only differences are comparable.
	entries uint64
	// grants is the sum over the leases that are held. It depends only on the state, so it
	// also reveals a difference that arrived in a snapshot.
	grants uint64
}

// History holds the recent checksums of a replica. It is immutable.
type History struct {
	loadID string // new each time the replica is loaded
	sums   []Sum  // by revision; never empty
}

// First returns the oldest revision in the history.
func (h History) First() uint64 { return h.sums[0].Revision }

// Last returns the newest checksum.
func (h History) Last() Sum { return h.sums[len(h.sums)-1] }

// Summarize returns the checksums of the part of the range that the history covers. The
// reply's To is 0 if it covers none of it.
func (h History) Summarize(from, to uint64) *nodepb.ChecksumReply {
	r := &nodepb.ChecksumReply{LoadId: h.loadID}
	if from, to = max(from, h.First()), min(to, h.Last().Revision); from <= to {
		r.From, r.To = from, to
		r.Entries, r.Grants = h.at(to).entries-h.at(from).entries, h.at(to).grants
	}
	return r
}

func (h History) at(revision uint64) Sum {
	return h.sums[sort.Search(len(h.sums), func(i int) bool { return h.sums[i].Revision > revision })-1]
}

// contradicts reports whether a peer has different checksums for a range that both cover.
func (h History) contradicts(peer *nodepb.ChecksumReply) bool {
	own := h.Summarize(peer.From, peer.To)
	return own.From == peer.From && own.To == peer.To && (own.Entries != peer.Entries || own.Grants != peer.Grants)
}

// Recorder maintains a replica's History. Only raft's apply goroutine modifies it.
type Recorder struct {
	buf []byte

	mu      sync.Mutex
	current History
}

// History returns the current history. It is safe for concurrent use.
func (r *Recorder) History() History {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.current
}

// Loaded starts a new history from a state that was not reached by applying entries.
func (r *Recorder) Loaded(v *fsm.View) {
	sum := Sum{Revision: v.Revision()}
	for l := range v.Leases("", "") {
		if l.State != fsm.Barred {
			sum.grants += r.grantChecksum(l.Key, l.Token, l.Who)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.current = History{loadID: uuid.New().String(), sums: []Sum{sum}}
}

// Applied adds the checksum for an applied entry and the events that it produced. Loaded must
// have been called first.
func (r *Recorder) Applied(entry *raft.Log, events []*fsm.Event) {
	sum := r.History().Last()
	sum.Revision = entry.Index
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

func (r *Recorder) grantChecksum(key string, token uint64, who *fsm.Identity) uint64 {
	r.buf = binary.BigEndian.AppendUint64(r.buf[:0], token)
	for _, s := range [...]string{key, who.NodeID, who.InstanceID, who.Name} {
		r.buf = append(append(r.buf, s...), 0)
	}
	return uint64(crc32.Checksum(r.buf, checksumTable))
}
