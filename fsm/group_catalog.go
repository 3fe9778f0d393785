package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"math"
	"slices"
	"sort"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// Spec is a declared workload. It is immutable.
type Spec struct {
	Key         string
	DisplayName string
	Weight      float64 // greater than 0
	Labels      []Label // sorted by key

	needs string // set for a worker; see Worker.Needs
}

// Catalog is a set of declared workloads, identified by the hash of its content. It is
// immutable.
type Catalog struct {
	Hash  string
	specs []Spec // sorted by key
	made  EventID
	heap  int // see specsSize
}

// Len returns the number of workloads.
func (c *Catalog) Len() int { return len(c.specs) }

// Find returns the workload with the given key.
func (c *Catalog) Find(key string) (*Spec, bool) {
	i := sort.Search(len(c.specs), func(i int) bool { return c.specs[i].Key >= key })
	if i == len(c.specs) || c.specs[i].Key != key {
		return nil, false
	}
	return &c.specs[i], true
}

// ascendingLookup returns a function that reports whether c has a key. Each key must be greater
// than the one before, so all calls together make one pass over c.
func (c *Catalog) ascendingLookup() func(key string) bool {
	rest := c.specs
	return func(key string) bool {
		for ; len(rest) > 0; rest = rest[1:] {
			switch strings.Compare(rest[0].Key, key) {
			case 0:
				rest = rest[1:]
				return true
			case 1:
				return false
			}
		}
		return false
	}
}

// NewCatalog returns the hash of a catalog and the commands that store it. It sorts specs and
// their labels, and treats a weight of 0 as 1. It rejects anything that Check or Apply would
// reject, with an error that names the workload.
func NewCatalog(specs []Spec) (hash string, puts []*PutCatalog, err error) {
	sorted := slices.Clone(specs)
	for i := range sorted {
		w := &sorted[i]
		if w.Weight == 0 {
			w.Weight = 1
		}
		if len(w.Labels) > 1 {
			w.Labels = slices.SortedFunc(slices.Values(w.Labels), func(a, b Label) int { return strings.Compare(a.Key, b.Key) })
		}
	}
	slices.SortFunc(sorted, func(a, b Spec) int { return strings.Compare(a.Key, b.Key) })
	if len(sorted) > MaxWorkloads {
		return "", nil, tooManyWorkloads(len(sorted))
	}
	wire := wireSpecs(sorted)
	if err := checkSpecs(wire); err != nil {
		return "", nil, err
	}
	hash = hashSpecs(sorted)
	parts, total := split(sorted, func(i int) int { return specSize(wire[i]) }), 0
	for i, p := range parts {
		n := len(p.specs)
		puts = append(puts, &PutCatalog{Hash: hash, Part: uint32(i), Parts: uint32(len(parts)), Workloads: wire[:n:n]})
		wire, total = wire[n:], total+p.size
	}
	if total > maxCatalogBytes {
		return "", nil, invalid("workloads", "have %d bytes together, at most %d are allowed", total, maxCatalogBytes)
	}
	return hash, puts, nil
}

// split divides specs into parts that each fit a command and a snapshot record. sizeOf returns the
// specSize of specs[i]. An empty catalog has one part.
func split(specs []Spec, sizeOf func(i int) int) (parts []*catalogPart) {
	from, size := 0, 0
	cut := func(to int) {
		parts = append(parts, &catalogPart{specs: specs[from:to], size: size, heap: specsSize(specs[from:to])})
		from, size = to, 0
	}
	for i := range specs {
		n := sizeOf(i)
		if size+n > maxPartBytes {
			cut(i)
		}
		size += n
	}
	cut(len(specs))
	return parts
}

// specSize returns the number of bytes that w adds to a part.
func specSize(w *WorkloadSpec) int { return proto.Size(w) + 4 }

// hashSpecs hashes the canonical encoding: the number of workloads, then for each its key,
// display name, weight (IEEE 754, big endian), number of labels and labels. Lengths and counts
// are varints.
func hashSpecs(sorted []Spec) string {
	h := sha256.New()
	var b []byte
	text := func(s string) { b = append(binary.AppendUvarint(b, uint64(len(s))), s...) }
	b = append(b, "miw-catalog-1\n"...)
	b = binary.AppendUvarint(b, uint64(len(sorted)))
	for i := range sorted {
		w := &sorted[i]
		text(w.Key)
		text(w.DisplayName)
		b = binary.BigEndian.AppendUint64(b, math.Float64bits(w.Weight))
		b = binary.AppendUvarint(b, uint64(len(w.Labels)))
		for _, l := range w.Labels {
			text(l.Key)
			text(l.Value)
		}
		h.Write(b)
		b = b[:0]
	}
	h.Write(b)
	return hex.EncodeToString(h.Sum(nil))
}

// catalogEntry is a stored catalog. It is immutable.
type catalogEntry struct {
	hash    string
	catalog *Catalog       // nil until all parts have arrived
	parts   []*catalogPart // nil = missing
	refs    int            // groups and members that refer to it
	made    EventID        // when its first part arrived
	idle    EventID        // when it became unreferenced; zero while it is referenced
	share   share          // of its first part
}

// catalogPart is the content of one PutCatalog. It is immutable.
type catalogPart struct {
	specs []Spec
	size  int // bytes on the wire
	heap  int // see specsSize
}

func partOf(op *PutCatalog) *catalogPart {
	specs := specsOf(op.Workloads)
	return &catalogPart{specs: specs, size: partSize(op.Workloads), heap: specsSize(specs)}
}

func (s *State) putCatalog(op *PutCatalog) error {
	next := s.incompleteCatalog(op.Hash)
	if next == nil {
		return nil
	}
	if len(next.parts) == int(op.Parts) {
		next.parts = slices.Clone(next.parts)
	} else {
		next.parts = make([]*catalogPart, op.Parts) // start over if the number of parts changed
	}
	next.parts[op.Part] = partOf(op)
	if err := next.assemble(); err != nil {
		return err
	}
	return s.storeParts(next)
}

// incompleteCatalog returns a copy of the entry with the given hash, or a new entry. It returns nil
// if the catalog is complete.
func (s *State) incompleteCatalog(hash string) *catalogEntry {
	e, known := s.catalogs.Get(hash)
	switch {
	case !known:
		return &catalogEntry{hash: hash, share: s.author}
	case e.catalog == nil:
		return new(*e)
	}
	return nil
}

// storeParts stores an entry from incompleteCatalog whose parts have changed.
func (s *State) storeParts(next *catalogEntry) error {
	e, known := s.catalogs.Get(next.hash)
	grown := next.size()
	if known {
		grown -= e.size()
	}
	if s.catalogBytes+grown > maxAllCatalogs && !s.hasBudget() {
		return Errorf(CodeOverloaded, "the limit on the size of all workload lists has been reached (%d bytes are in use); shrink or delete groups", s.catalogBytes)
	}
	if !known {
		next.made = s.nextOrder()
		next.idle = next.made
		if next.catalog != nil {
			next.catalog.made = next.made
		}
	}
	s.catalogBytes += grown
	s.storeCatalog(next)
	return nil
}

// nextOrder returns an ID that orders the records created within one entry.
func (s *State) nextOrder() EventID {
	s.lastOrder++
	return EventID{s.cluster.revision, s.lastOrder}
}

func (e *catalogEntry) size() (n int) {
	for _, p := range e.parts {
		if p != nil {
			n += p.size
		}
	}
	return n
}

// assemble builds the catalog once all parts have arrived.
func (e *catalogEntry) assemble() error {
	n, size := 0, 0
	for _, p := range e.parts {
		if p == nil {
			return nil
		}
		n += len(p.specs)
		size += p.size
	}
	if n > MaxWorkloads {
		return tooManyWorkloads(n)
	}
	if size > maxCatalogBytes {
		return invalid("workloads", "have %d bytes together, at most %d are allowed", size, maxCatalogBytes)
	}
	c := &Catalog{Hash: e.hash, specs: make([]Spec, 0, n), made: e.made}
	for _, p := range e.parts {
		c.specs = append(c.specs, p.specs...)
		c.heap += p.heap
	}
	for i := 1; i < n; i++ {
		if c.specs[i-1].Key >= c.specs[i].Key {
			return invalid("workloads", "must be sorted across all parts and have no duplicates, but %q is out of order or repeated", c.specs[i].Key)
		}
	}
	if hash := hashSpecs(c.specs); hash != e.hash {
		return invalid("hash", "is %s, but the hash of the parts is %s", e.hash, hash)
	}
	e.catalog = c
	// Make the parts slices of the catalog, so that the specs are stored once.
	from := 0
	for i, p := range e.parts {
		to := from + len(p.specs)
		e.parts[i] = &catalogPart{specs: c.specs[from:to:to], size: p.size, heap: p.heap}
		from = to
	}
	return nil
}

// completeCatalog returns the fully assembled catalog with the given hash, or nil for "".
func (s *State) completeCatalog(hash string) (*Catalog, error) {
	if hash == "" {
		return nil, nil
	}
	e, ok := s.catalogs.Get(hash)
	if !ok || e.catalog == nil {
		return nil, Errorf(CodeNotFound, "catalog %s is missing or incomplete; send all its parts first", hash)
	}
	return e.catalog, nil
}

// addCatalogRefs adds n to the reference count of c, which may be nil.
func (s *State) addCatalogRefs(c *Catalog, n int) {
	if c == nil || n == 0 {
		return
	}
	e, _ := s.catalogs.Get(c.Hash)
	next := *e
	next.refs += n
	switch {
	case e.refs == 0:
		next.idle = EventID{}
		s.idle = slices.DeleteFunc(slices.Clone(s.idle), func(hash string) bool { return hash == e.hash })
	case next.refs == 0:
		next.idle = s.nextOrder()
	}
	s.storeCatalog(&next)
}

// storeCatalog stores e. If e is unreferenced and its share has too many or too large catalogs of
// that kind, it evicts the oldest of the others.
func (s *State) storeCatalog(e *catalogEntry) {
	former, _ := s.catalogs.Set(e.hash, e)
	s.usage.replace(former.cost(), e.cost())
	if e.refs > 0 {
		return
	}
	if former == nil || former.refs > 0 {
		s.idle = append(slices.Clip(s.idle), e.hash)
	}
	used := &s.usage[e.share][idleCatalogTable]
	var kept []string
	for _, hash := range s.idle {
		other, _ := s.catalogs.Get(hash)
		full := used.records > maxIdleCatalogs || s.hasBudget() && used.bytes > maxIdleCatalogBytes[e.share]
		if !full || other == e || other.share != e.share {
			kept = append(kept, hash)
			continue
		}
		s.catalogs.Delete(hash)
		s.catalogBytes -= other.size()
		s.usage.remove(other.cost())
	}
	s.idle = kept
}

func specsOf(workloads []*WorkloadSpec) []Spec {
	out := make([]Spec, len(workloads))
	for i, w := range workloads {
		out[i] = Spec{Key: w.GetKey(), DisplayName: w.GetDisplayName(), Weight: w.GetWeight()}
		out[i].Labels = labelsFrom(w.GetLabels())
	}
	return out
}

// wireSpecs is the inverse of specsOf.
func wireSpecs(specs []Spec) []*WorkloadSpec {
	out, messages := make([]*WorkloadSpec, len(specs)), make([]WorkloadSpec, len(specs))
	for i := range specs {
		out[i] = specs[i].wire(&messages[i])
	}
	return out
}

// wire overwrites w with s, and returns it.
func (s *Spec) wire(w *WorkloadSpec) *WorkloadSpec {
	w.Key, w.DisplayName, w.Weight, w.Labels = s.Key, s.DisplayName, s.Weight, wireLabels(s.Labels)
	return w
}

func labelsFrom(wire []*fsmpb.Label) (out []Label) {
	out = slices.Grow(out, len(wire))
	for _, l := range wire {
		out = append(out, Label{l.GetKey(), l.GetValue()})
	}
	return out
}

// wireLabels is the inverse of labelsFrom.
func wireLabels(labels []Label) (out []*fsmpb.Label) {
	for _, l := range labels {
		out = append(out, &fsmpb.Label{Key: l.Key, Value: l.Value})
	}
	return out
}
