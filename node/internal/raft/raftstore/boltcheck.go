package raftstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"
)

// Bolt maps its file into memory and trusts the contents. A damaged page kills the process,
// through a signal or a panic on one of bolt's own goroutines. So checkBolt first reads every
// page that bolt could reach, and rejects anything that bolt would not have written.
//
// This is bolt's file format, version 2. Integers are little-endian.
//
//	page    id u64 | flags u16 | count u16 | overflow u32 | content; overflow pages follow
//	meta    magic u32 | 2 u32 | page size u32 | 0 u32 | root u64 | 0 u64 | freelist u64 | pages u64 | transaction u64 | FNV-1a u64
//	branch  count × (pos u32 | key size u32 | page u64), then the keys
//	leaf    count × (flags u32 | pos u32 | key size u32 | value size u32), then each key and value
//	bucket  root u64 | sequence u64, then a leaf if root is 0: the value of an entry whose flags are 1
//
// A pos is relative to its element. Bolt packs keys and values without gaps.
const (
	boltMagic   = 0xED0CDAED
	boltVersion = 2
	boltNoPage  = ^uint64(0) // freelist page ID if there is no freelist

	boltBranch   = 1
	boltLeaf     = 2
	boltMetaPage = 4
	boltFreelist = 16

	boltHeaderSize = 16 // size of a page header, an element header and a bucket header
	boltMeta       = 64
	boltBucket     = 1 // flag of a leaf element
	boltMaxKey     = 32768
	boltMaxDepth   = 64 // more levels than any file has, since a page splits at least in two

	// boltReadLimit is the largest page that is read whole. A larger page consists mostly of
	// values, so only its headers and keys are read.
	boltReadLimit = 64 << 10
)

// stableKeys maps the keys of the stable store to the sizes of their values; -1 allows any
// size. Other keys are rejected, because a damaged key would hide the vote or the term.
var stableKeys = map[string]int64{"CurrentTerm": 8, "LastVoteTerm": 8, "LastVoteCand": -1, "miw/journal": int64(len(walID{}))}

var errEmpty = errors.New("file is empty")

// checkBolt validates the structure of the bolt file at path. Bolt can safely read and write a
// file that passes. The contents of log entries are not checked.
func checkBolt(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if !st.Mode().IsRegular() {
		return errors.New("not a regular file")
	}
	if st.Size() == 0 {
		return errEmpty
	}
	return (&boltChecker{file: f, size: st.Size()}).check()
}

// boltChecker walks the pages of the newest transaction.
type boltChecker struct {
	file     io.ReaderAt
	size     int64
	pageSize int64
	pages    uint64 // number of used and free pages; the rest of the file is preallocated
	visited  []bool // by page ID
	depth    int
	buffers  [][]byte // by depth
}

func (b *boltChecker) check() error {
	root, freelist, err := b.meta()
	if err != nil {
		return err
	}
	b.visited = make([]bool, b.pages)
	if err := b.walk(root, 0, nil, nil, b.checkRootEntry); err != nil {
		return err
	}
	if freelist == boltNoPage {
		return nil
	}
	return b.freelist(freelist) // only bolt's first transaction has one
}

// meta reads both meta pages and requires both to be valid. Bolt accepts a single valid one,
// but if that is the older page, it rolls back a transaction, which may have saved a vote.
func (b *boltChecker) meta() (root, freelist uint64, err error) {
	le := binary.LittleEndian
	b.pageSize = 0
	newest := uint64(0)
	for id := range uint64(2) {
		m := make([]byte, boltHeaderSize+boltMeta)
		if _, err := b.file.ReadAt(m, int64(id)*b.pageSize); err != nil {
			return 0, 0, pageError(id, err)
		}
		head, m := m[:boltHeaderSize], m[boltHeaderSize:]
		sum := fnv.New64a()
		_, _ = sum.Write(m[:boltMeta-8])
		size := int64(le.Uint32(m[8:]))
		validSize := size >= 1024 && size <= 1<<24 && size&(size-1) == 0
		sizesDiffer := id > 0 && size != b.pageSize
		switch {
		case le.Uint32(m) != boltMagic, le.Uint64(m[56:]) != sum.Sum64(), le.Uint64(head) != id, le.Uint16(head[8:]) != boltMetaPage:
			return 0, 0, pageError(id, errors.New("metadata is damaged"))
		case le.Uint32(m[4:]) != boltVersion:
			return 0, 0, pageError(id, fmt.Errorf("bolt format is %d, expected %d", le.Uint32(m[4:]), boltVersion))
		case !validSize, sizesDiffer:
			return 0, 0, pageError(id, fmt.Errorf("invalid page size %d", size))
		}
		b.pageSize = size
		if tx := le.Uint64(m[48:]); id == 0 || tx > newest {
			newest, root, freelist, b.pages = tx, le.Uint64(m[16:]), le.Uint64(m[32:]), le.Uint64(m[40:])
		}
	}
	if b.pages > uint64(b.size/b.pageSize) {
		return 0, 0, fmt.Errorf("truncated: file has %d bytes, expected %d pages of %d bytes", b.size, b.pages, b.pageSize)
	}
	return root, freelist, nil
}

func pageError(id uint64, err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		err = errors.New("beyond the end of the file")
	}
	return fmt.Errorf("page %d: %w", id, err)
}

// visitor checks one entry of a bucket.
type visitor func(e boltEntry) error

// checkRootEntry checks a top-level bucket and its contents.
func (b *boltChecker) checkRootEntry(e boltEntry) error {
	inside := map[string]visitor{"logs": checkLogEntry, "conf": checkStableEntry}[string(e.key)]
	// The value is a bucket header and at most an inline leaf, which is smaller than a page.
	validSize := e.size >= boltHeaderSize && e.size <= b.pageSize
	if inside == nil || e.flags != boltBucket || !validSize {
		return fmt.Errorf("%q is not a valid raft bucket", e.key)
	}
	v, err := e.value()
	if err != nil {
		return err
	}
	if root := binary.LittleEndian.Uint64(v); root != 0 {
		return b.walk(root, 0, nil, nil, inside)
	}
	inner := v[boltHeaderSize:]
	p, err := newBoltPage(inner)
	switch le := binary.LittleEndian; {
	case err != nil:
		return err
	case !p.leaf || le.Uint64(inner) != 0 || le.Uint32(inner[12:]) != 0:
		return fmt.Errorf("inline bucket %s refers to other pages", e.key)
	}
	return p.entries(nil, nil, inside)
}

func checkLogEntry(e boltEntry) error {
	if e.flags != 0 || len(e.key) != 8 || e.size == 0 {
		return fmt.Errorf("invalid log entry with key %q", e.key)
	}
	return nil
}

func checkStableEntry(e boltEntry) error {
	size, known := stableKeys[string(e.key)]
	validSize := size < 0 || size == e.size
	if !known || e.flags != 0 || !validSize {
		return fmt.Errorf("unknown or invalid key %q with a value of %d bytes", e.key, e.size)
	}
	return nil
}

// walk checks a page and its subtree, whose keys must be in the range [low, high). A nil high
// means no upper bound.
func (b *boltChecker) walk(id uint64, level int, low, high []byte, visit visitor) error {
	b.depth++
	defer func() { b.depth-- }()
	p, err := b.page(id)
	switch {
	case err != nil:
	case level > boltMaxDepth:
		err = errors.New("tree is too deep")
	case p.count == 0 && (level > 0 || !p.leaf):
		err = errors.New("page is empty")
	default:
		err = p.entries(low, high, visit)
	}
	if err != nil {
		return pageError(id, err)
	}
	for i, child := range p.children {
		next := high
		if i+1 < p.count {
			next = p.keys[i+1]
		}
		if err := b.walk(child, level+1, p.keys[i], next, visit); err != nil {
			return err
		}
	}
	return nil
}

// page reads a page, which must not have been visited before. The result is valid until
// another page is read at the same depth.
func (b *boltChecker) page(id uint64) (*boltPage, error) {
	buf, err := b.readPage(id, b.pageSize)
	if err != nil {
		return nil, err
	}
	le := binary.LittleEndian
	count, overflow := uint64(le.Uint16(buf[10:])), uint64(le.Uint32(buf[12:]))
	if got := le.Uint64(buf); got != id {
		return nil, fmt.Errorf("found page %d instead", got)
	}
	if overflow >= b.pages-id {
		return nil, fmt.Errorf("overflow of %d pages extends past the last page", overflow)
	}
	for i := id; i <= id+overflow; i++ {
		if b.visited[i] {
			return nil, fmt.Errorf("page %d is used twice", i)
		}
		b.visited[i] = true
	}
	size := int64(1+overflow) * b.pageSize
	if overflow > 0 {
		read := size
		if size > boltReadLimit {
			read = min(size, boltHeaderSize+boltHeaderSize*int64(count))
		}
		if buf, err = b.readPage(id, read); err != nil {
			return nil, err
		}
	}
	p, err := newBoltPage(buf)
	if err != nil {
		return nil, err
	}
	p.size = size
	p.read = func(at, n int64) ([]byte, error) {
		v := make([]byte, n)
		_, err := b.file.ReadAt(v, int64(id)*b.pageSize+at)
		return v, err
	}
	return p, nil
}

// readPage reads the first n bytes of a page.
func (b *boltChecker) readPage(id uint64, n int64) ([]byte, error) {
	if id < 2 || id >= b.pages {
		return nil, errors.New("page ID is out of range")
	}
	for len(b.buffers) <= b.depth {
		b.buffers = append(b.buffers, nil)
	}
	if int64(len(b.buffers[b.depth])) < n {
		b.buffers[b.depth] = make([]byte, max(n, boltReadLimit))
	}
	buf := b.buffers[b.depth][:n]
	_, err := b.file.ReadAt(buf, int64(id)*b.pageSize)
	return buf, err
}

// freelist checks the list of free pages.
func (b *boltChecker) freelist(id uint64) error {
	b.depth++
	defer func() { b.depth-- }()
	buf, err := b.readPage(id, b.pageSize)
	if err != nil {
		return pageError(id, err)
	}
	le := binary.LittleEndian
	count := int64(le.Uint16(buf[10:]))
	isFreelist := le.Uint64(buf) == id && le.Uint16(buf[8:]) == boltFreelist
	fitsOnePage := le.Uint32(buf[12:]) == 0 && boltHeaderSize+8*count <= b.pageSize
	if !isFreelist || !fitsOnePage || b.visited[id] {
		return pageError(id, errors.New("not a valid freelist"))
	}
	b.visited[id] = true
	for i := range count {
		free := le.Uint64(buf[boltHeaderSize+8*i:])
		if free < 2 || free >= b.pages || b.visited[free] {
			return pageError(id, fmt.Errorf("free page %d is out of range, in use or listed twice", free))
		}
		b.visited[free] = true
	}
	return nil
}

// boltPage is a page with its overflow pages, or an inline bucket.
type boltPage struct {
	leaf  bool
	count int
	size  int64
	buf   []byte                            // start of the page, including all element headers
	read  func(at, n int64) ([]byte, error) // reads data that is not in buf

	// Set for branch pages only.
	keys     [][]byte
	children []uint64
}

// boltEntry is an element of a leaf.
type boltEntry struct {
	flags uint32
	key   []byte
	size  int64 // size of the value
	value func() ([]byte, error)
}

// newBoltPage parses the header of the page that starts with buf.
func newBoltPage(buf []byte) (*boltPage, error) {
	if len(buf) < boltHeaderSize {
		return nil, errors.New("page is too small")
	}
	flags := binary.LittleEndian.Uint16(buf[8:])
	p := &boltPage{leaf: flags == boltLeaf, count: int(binary.LittleEndian.Uint16(buf[10:])), size: int64(len(buf)), buf: buf}
	switch {
	case flags != boltLeaf && flags != boltBranch:
		return nil, fmt.Errorf("unexpected page type %#x", flags)
	case len(buf) < boltHeaderSize+boltHeaderSize*p.count:
		return nil, fmt.Errorf("page is too small for %d elements", p.count)
	case p.count == 0 && len(bytes.Trim(buf[boltHeaderSize:], "\x00")) > 0:
		return nil, errors.New("page has content but no elements")
	}
	return p, nil
}

// entries checks the elements of a page. For a leaf, it also calls visit on each.
func (p *boltPage) entries(low, high []byte, visit visitor) error {
	le := binary.LittleEndian
	end := boltHeaderSize + boltHeaderSize*int64(p.count)
	last := low
	for i := range p.count {
		start := boltHeaderSize + boltHeaderSize*int64(i)
		head := p.buf[start:][:boltHeaderSize]
		var e boltEntry
		pos, keySize := le.Uint32(head), le.Uint32(head[4:])
		if p.leaf {
			e.flags, pos, keySize, e.size = le.Uint32(head), le.Uint32(head[4:]), le.Uint32(head[8:]), int64(le.Uint32(head[12:]))
		}
		at := end
		end += int64(keySize) + e.size
		// Bolt reads an element without bounds checks, so its key and value must lie within the page.
		contiguous := start+int64(pos) == at
		validKeySize := keySize > 0 && keySize <= boltMaxKey
		if !contiguous || !validKeySize || end > p.size {
			return fmt.Errorf("element %d has an invalid offset or size", i)
		}
		var err error
		if e.key, err = p.bytes(at, int64(keySize)); err != nil {
			return err
		}
		// Bolt finds keys by binary search, so they must ascend strictly within [low, high). Only
		// the first key is compared with low, and may equal it.
		order := bytes.Compare(last, e.key)
		ascending := order < 0 || order == 0 && i == 0
		if !ascending || high != nil && bytes.Compare(e.key, high) >= 0 {
			return fmt.Errorf("the key of element %d is out of order", i)
		}
		last = e.key
		if !p.leaf {
			p.keys, p.children = append(p.keys, e.key), append(p.children, le.Uint64(head[8:]))
			continue
		}
		e.value = func() ([]byte, error) { return p.bytes(at+int64(keySize), e.size) }
		if err := visit(e); err != nil {
			return fmt.Errorf("element %d: %w", i, err)
		}
	}
	return nil
}

func (p *boltPage) bytes(at, n int64) ([]byte, error) {
	if at+n <= int64(len(p.buf)) {
		return p.buf[at:][:n:n], nil
	}
	return p.read(at, n)
}
