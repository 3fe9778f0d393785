package datadir

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// AddressBook holds the last known address of each node, learned from handshakes and gossip.
// It is saved in the data directory, so that a restarted node finds its cluster without a join
// list.
type AddressBook struct {
	dir *Dir

	mu      sync.Mutex
	entries map[string]PeerAddr      // by node ID
	heard   map[string]time.Time     // when the entry was last confirmed, by node ID
	moved   map[string]chan struct{} // closed when the node's address changes, by node ID
	change  chan struct{}            // capacity 1; signals unsaved changes
}

// addressRetention is how long the address of a non-member is kept after it was last
// confirmed.
const addressRetention = 10 * time.Minute

// PeerAddr is an entry of the address book.
type PeerAddr struct {
	Addr string `json:"addr"`
	Boot uint64 `json:"boot,omitempty"` // boot number of the process that announced Addr
}

// PeersRecord is the content of PeersFile.
type PeersRecord struct {
	Format int                 `json:"format"`
	Peers  map[string]PeerAddr `json:"peers"`
}

// OpenAddressBook loads the address book from d. It is empty if there is no file.
func OpenAddressBook(d *Dir) (*AddressBook, error) {
	b := &AddressBook{dir: d, entries: make(map[string]PeerAddr), heard: make(map[string]time.Time), moved: make(map[string]chan struct{}), change: make(chan struct{}, 1)}
	var rec PeersRecord
	if _, err := d.Read(PeersFile, &rec); err != nil {
		return nil, err
	}
	maps.Copy(b.entries, rec.Peers)
	for id := range b.entries {
		b.heard[id] = time.Now()
	}
	return b, nil
}

// Learn records the address that a node has announced. It ignores an announcement with a lower
// boot number than the recorded one.
func (b *AddressBook) Learn(id, addr string, boot uint64) {
	if id == "" || addr == "" {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	known, ok := b.entries[id]
	if ok && boot < known.Boot {
		return
	}
	b.heard[id] = time.Now()
	if e := (PeerAddr{addr, boot}); e != known {
		b.entries[id] = e
		if c := b.moved[id]; c != nil && e.Addr != known.Addr {
			close(c)
			delete(b.moved, id)
		}
		syncutil.Notify(b.change)
	}
}

// Lookup returns the entry of node id.
func (b *AddressBook) Lookup(id string) (PeerAddr, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	e, ok := b.entries[id]
	return e, ok
}

// ForgetBoots clears the boot numbers of all nodes but except, so that any process can correct
// their addresses.
func (b *AddressBook) ForgetBoots(except string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, e := range b.entries {
		if id != except {
			b.entries[id] = PeerAddr{Addr: e.Addr}
		}
	}
}

// Resolve returns the address of node id, or an error if it is unknown.
func (b *AddressBook) Resolve(id string) (string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.addrOf(id)
}

func (b *AddressBook) addrOf(id string) (string, error) {
	if e, ok := b.entries[id]; ok {
		return e.Addr, nil
	}
	return "", fmt.Errorf("no address known for node %s", id)
}

// Locate is like Resolve, but also returns a channel that is closed when the address changes
// or is dropped.
func (b *AddressBook) Locate(id string) (addr string, moved <-chan struct{}, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if addr, err = b.addrOf(id); err != nil {
		return "", nil, err
	}
	c := b.moved[id]
	if c == nil {
		c = make(chan struct{})
		b.moved[id] = c
	}
	return addr, c, nil
}

// OthersAt returns the nodes whose last known address is addr, apart from except.
// They include removed members, until prune forgets them.
func (b *AddressBook) OthersAt(addr, except string) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	var ids []string
	for id, e := range b.entries {
		if e.Addr == addr && id != except {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// all returns the known addresses by node ID.
func (b *AddressBook) all() map[string]string {
	b.mu.Lock()
	defer b.mu.Unlock()
	m := make(map[string]string, len(b.entries))
	for id, e := range b.entries {
		m[id] = e.Addr
	}
	return m
}

// Run saves changes, coalescing bursts, and prunes the book until ctx is done. members returns
// the cluster's members, or nil while they are not known for certain.
func (b *AddressBook) Run(ctx context.Context, members func() []raft.Server) error {
	pruneTicker := time.NewTicker(addressRetention / 10)
	defer pruneTicker.Stop()
	for {
		changed := false
		select {
		case <-b.change:
			changed = true
			_ = syncutil.Sleep(ctx, time.Second)
		case <-pruneTicker.C:
		case <-ctx.Done():
			return nil
		}
		if forgot := b.prune(members(), time.Now()); !forgot && !changed {
			continue
		}
		// The addresses are only a hint, but a directory that cannot be written has lost, or
		// will soon lose, the state that the node's guarantees depend on.
		if err := b.save(); err != nil {
			return fmt.Errorf("%w: %w", ErrStorage, cmp.Or(b.dir.check(), err))
		}
	}
}

// prune drops a non-member in two cases. Either a member now has its address, as happens when
// a data directory is wiped at each start. Or its entry has not been confirmed for
// addressRetention, because it is dead or belongs to another cluster.
func (b *AddressBook) prune(members []raft.Server, now time.Time) (forgot bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(members) == 0 {
		return false
	}
	taken := make(map[string]bool)
	for _, s := range members {
		taken[b.entries[string(s.ID)].Addr] = true
	}
	for id, e := range b.entries {
		if !taken[e.Addr] && now.Sub(b.heard[id]) < addressRetention {
			continue
		}
		if !slices.ContainsFunc(members, func(s raft.Server) bool { return string(s.ID) == id }) {
			b.drop(id)
			forgot = true
		}
	}
	return forgot
}

// Forget drops the address of a node that was removed.
func (b *AddressBook) Forget(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.drop(id)
	syncutil.Notify(b.change)
}

func (b *AddressBook) drop(id string) {
	delete(b.entries, id)
	delete(b.heard, id)
	if c := b.moved[id]; c != nil {
		close(c)
		delete(b.moved, id)
	}
}

func (b *AddressBook) save() error {
	b.mu.Lock()
	rec := PeersRecord{Format: Format, Peers: maps.Clone(b.entries)}
	b.mu.Unlock()
	return b.dir.Write(PeersFile, rec)
}

// Addrs returns the distinct addresses of all nodes but skip, sorted.
func (b *AddressBook) Addrs(skip string) []string {
	var list []string
	for id, addr := range b.all() {
		if id != skip {
			list = append(list, addr)
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}
