package raftstore

import (
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

var damages = flag.Int("damages", 400, "how many damaged stores TestStore_DamageNeverCrashes opens")

// memoryDir returns a temporary directory, on a memory file system if there is one.
func memoryDir(t testing.TB) string {
	dir, err := os.MkdirTemp("/dev/shm", "miw-boltfile-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func openBolt(t testing.TB, path string) *raftboltdb.BoltStore {
	t.Helper()
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: path, NoSync: true, BoltOptions: &bbolt.Options{
		NoFreelistSync: true, FreelistType: bbolt.FreelistMapType, Timeout: time.Second,
	}})
	if err != nil {
		t.Fatal(err)
	}
	return bolt
}

// entries returns the log entries from..to-1 with random content.
func entries(rng *rand.Rand, from, to uint64, size func() int) []*raft.Log {
	var logs []*raft.Log
	for i := from; i < to; i++ {
		data := make([]byte, size())
		for j := 0; j < len(data); j += 64 {
			data[j] = byte(rng.Uint32())
		}
		logs = append(logs, &raft.Log{Index: i, Term: 1 + i/1000, Type: raft.LogCommand, Data: data})
	}
	return logs
}

// checkBolt accepts every file that bolt writes, for any sequence of operations.
func TestCheckBolt_AcceptsValidFiles(t *testing.T) {
	testenv.SkipSlow(t)
	rounds := 20
	if testing.Short() {
		rounds = 5
	}
	for seed := range uint64(rounds) {
		rng := rand.New(rand.NewPCG(seed, 2))
		path := filepath.Join(memoryDir(t), datadir.RaftFile)
		bolt := openBolt(t, path)
		first, next := uint64(1), uint64(1)
		sizes := []func() int{
			func() int { return rng.IntN(100) }, func() int { return 200 }, func() int { return rng.IntN(10_000) }, func() int { return rng.IntN(100_000) },
		}[:2+rng.IntN(3)]
		for range 60 {
			var err error
			switch rng.IntN(8) {
			case 0:
				err = bolt.SetUint64([]byte("CurrentTerm"), rng.Uint64())
			case 1:
				err = errors.Join(bolt.SetUint64([]byte("LastVoteTerm"), rng.Uint64()), bolt.Set([]byte("LastVoteCand"), make([]byte, rng.IntN(100))))
			case 2: // compaction after a snapshot
				to := first + rng.Uint64N(next-first+1)
				err = bolt.DeleteRange(first, to)
				first = min(next, to+1)
			case 3: // a follower's log is truncated
				from := next - rng.Uint64N(next-first+1)
				err = bolt.DeleteRange(from, next)
				next = from
			case 4:
				if err = bolt.Close(); err == nil {
					bolt = openBolt(t, path)
				}
			case 5: // a leader's snapshot leaves a gap
				next += rng.Uint64N(1000)
			default:
				to := next + rng.Uint64N(200)
				err = bolt.StoreLogs(entries(rng, next, to, sizes[rng.IntN(len(sizes))]))
				next = to
			}
			if err != nil {
				t.Fatal(err)
			}
			if err := checkBolt(path); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
		if err := bolt.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// validStores returns undamaged stores of several shapes, by name.
func validStores(t testing.TB) map[string]*datadir.Dir {
	t.Helper()
	rng := rand.New(rand.NewPCG(7, 7))
	base := memoryDir(t)
	stores := map[string]*datadir.Dir{}
	for name, fill := range map[string]func(s *Store) error{
		"empty": func(*Store) error { return nil },
		"small": func(s *Store) error { return s.StoreLogs(entries(rng, 1, 20, func() int { return 30 })) },
		"large values": func(s *Store) error {
			return errors.Join(s.StoreLogs(entries(rng, 1, 40, func() int { return rng.IntN(20_000) })), s.StoreLogs(entries(rng, 40, 42, func() int { return 700_000 })))
		},
		"three levels": func(s *Store) error {
			for i := uint64(1); i < 6000; i += 500 {
				if err := s.StoreLogs(entries(rng, i, i+500, func() int { return 300 })); err != nil {
					return err
				}
			}
			return s.DeleteRange(1, 800)
		},
	} {
		dir := filepath.Join(base, strings.ReplaceAll(name, " ", "-"))
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		f := &datadir.Dir{Root: dir}
		s, err := Open(f, false, &failpoint.Hooks{}, func(error) {})
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(s.SetUint64([]byte("CurrentTerm"), 7), s.SetUint64([]byte("LastVoteTerm"), 7), s.Set([]byte("LastVoteCand"), []byte("node-1")), fill(s)); err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		trimUnused(t, f.Path(datadir.RaftFile))
		stores[name] = f
	}
	return stores
}

// trimUnused removes the preallocated space after the last page, where damage would have no
// effect.
func trimUnused(t testing.TB, path string) {
	t.Helper()
	b := walkBolt(t, path)
	if err := os.Truncate(path, int64(b.pages)*b.pageSize); err != nil {
		t.Fatal(err)
	}
}

// walkBolt checks a valid file and returns the checker.
func walkBolt(t testing.TB, path string) *boltChecker {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		t.Fatal(err)
	}
	b := &boltChecker{file: f, size: st.Size()}
	if err := b.check(); err != nil {
		t.Fatal(err)
	}
	return b
}

// A damaged store either opens or is rejected with a clear error. It never kills the process,
// and a store that opens can be read and written.
func TestStore_DamageNeverCrashes(t *testing.T) {
	testenv.SkipSlow(t)
	rounds := *damages
	if testing.Short() {
		rounds /= 4
	}
	stores := validStores(t)
	names := slices.Sorted(maps.Keys(stores))
	base := memoryDir(t)
	refused := 0
	for seed := range uint64(rounds) {
		rng := rand.New(rand.NewPCG(seed, 3))
		name := names[seed%uint64(len(names))]
		// If the process dies, the directory remains and its name gives the seed.
		f := &datadir.Dir{Root: filepath.Join(base, fmt.Sprintf("seed-%d", seed))}
		if err := os.CopyFS(f.Root, os.DirFS(stores[name].Root)); err != nil {
			t.Fatal(err)
		}
		pages := []int{0, 1}
		for id, visited := range walkBolt(t, f.Path(datadir.RaftFile)).visited {
			if visited {
				pages = append(pages, id)
			}
		}
		what := damage(t, rng, f.Path(datadir.RaftFile), pages)
		if rng.IntN(8) == 0 {
			what += "; journal: " + damage(t, rng, f.Path(WALFile), []int{0, 1, 2, 3})
		}
		err := use(f)
		if errors.Is(err, datadir.ErrDamaged) {
			refused++
			err = nil
		}
		if err != nil {
			t.Errorf("seed %d, store %s, %s: %v", seed, name, what, err)
		}
		if err := os.RemoveAll(f.Root); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("%d of %d damaged stores were refused", refused, rounds)
	if refused < rounds/4 {
		t.Errorf("%d of %d damaged stores were refused: the injected damage is too mild", refused, rounds)
	}
}

// use opens a store, reads and writes it, and runs bolt's own check on the result.
func use(f *datadir.Dir) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	s, err := Open(f, true, &failpoint.Hooks{}, func(error) {})
	if err != nil {
		return err
	}
	done := make(chan struct{})
	go func() { // the store may exit this goroutine, as it would raft's
		defer close(done)
		first, _ := s.FirstIndex()
		last, _ := s.LastIndex()
		_ = s.StoreLogs(entries(rand.New(rand.NewPCG(1, 1)), last+1, last+30, func() int { return 2000 }))
		_ = s.DeleteRange(first, first+20)
		_, _ = s.GetUint64([]byte("CurrentTerm"))
		_, _ = s.Get([]byte("LastVoteCand"))
		_ = s.SetUint64([]byte("LastVoteTerm"), 8)
		for i := first; i <= min(last, first+3000); i++ {
			_ = s.GetLog(i, &raft.Log{})
		}
	}()
	<-done
	if err := s.Close(); err != nil {
		return err
	}
	return runBoltCheck(f.Path(datadir.RaftFile))
}

// runBoltCheck runs bolt's own consistency check.
func runBoltCheck(path string) error {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoFreelistSync: true})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(func(tx *bbolt.Tx) error {
		var all []error
		for err := range tx.Check() {
			all = append(all, err)
		}
		return errors.Join(all...)
	})
}

// A misplaced or undecodable entry fails the store, and GetLog does not return.
func TestStore_CorruptEntryIsFatal(t *testing.T) {
	for name, value := range map[string]func(logs *bbolt.Bucket, key []byte) []byte{
		"another":   func(logs *bbolt.Bucket, key []byte) []byte { return logs.Get(append(key[:7:7], key[7]-1)) },
		"cut short": func(logs *bbolt.Bucket, key []byte) []byte { v := logs.Get(key); return v[:len(v)/2] },
		"garbage":   func(logs *bbolt.Bucket, key []byte) []byte { return []byte(strings.Repeat("\xdd", len(logs.Get(key)))) },
	} {
		f := &datadir.Dir{Root: memoryDir(t)}
		var fatalErr error
		s, err := Open(f, false, &failpoint.Hooks{}, func(err error) { fatalErr = err })
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(s.StoreLogs(entries(rand.New(rand.NewPCG(1, 1)), 1, 10, func() int { return 50 })), s.Close()); err != nil {
			t.Fatal(err)
		}
		if s, err = Open(f, true, &failpoint.Hooks{}, func(err error) { fatalErr = err }); err != nil { // moves the entries from the WAL to bolt
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		db, err := bbolt.Open(f.Path(datadir.RaftFile), 0o600, &bbolt.Options{NoFreelistSync: true})
		if err != nil {
			t.Fatal(err)
		}
		key := binary.BigEndian.AppendUint64(nil, 5)
		if err := errors.Join(db.Update(func(tx *bbolt.Tx) error {
			logs := tx.Bucket([]byte("logs"))
			return logs.Put(key, slices.Clone(value(logs, key)))
		}), db.Close()); err != nil {
			t.Fatal(err)
		}
		if s, err = Open(f, true, &failpoint.Hooks{}, func(err error) { fatalErr = err }); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		returned, done := false, make(chan struct{})
		go func() { // GetLog exits this goroutine
			defer close(done)
			_ = s.GetLog(5, &raft.Log{})
			returned = true
		}()
		<-done
		if returned || !errors.Is(fatalErr, datadir.ErrStorage) || !strings.Contains(fatalErr.Error(), "read log entry 5") {
			t.Errorf("%s: returned %t, fatal error %v", name, returned, fatalErr)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// damage corrupts some of the given pages of a file and returns a description.
func damage(t *testing.T, rng *rand.Rand, path string, pages []int) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	const page = 4096
	le := binary.LittleEndian
	cut := len(b)
	at := func() []byte { return b[page*pages[rng.IntN(len(pages))]:][:page] }
	what := ""
	for range 1 + rng.IntN(3) {
		switch rng.IntN(10) {
		case 0:
			p := at()
			clear(p)
			what += "zeros, "
		case 1:
			p := at()
			for i := range p {
				p[i] = byte(rng.Uint32())
			}
			what += "garbage, "
		case 2:
			copy(at(), at())
			what += "a page twice, "
		case 3:
			p := at()
			clear(p[512*rng.IntN(8):][:512])
			what += "a sector of zeros, "
		case 4:
			cut = rng.IntN(len(b) + 1)
			what += "cut short, "
		case 5: // page and element headers
			p := at()
			p[rng.IntN(200)] ^= 1 << rng.IntN(8)
			what += "a bit of a head, "
		case 6:
			p := at()
			le.PutUint16(p[8+2*rng.IntN(4):], uint16(rng.Uint32()))
			what += "a head, "
		case 7: // with a valid checksum
			m := b[page*rng.IntN(2):][16:80]
			field := []int{16, 32, 40, 48}[rng.IntN(4)]
			le.PutUint64(m[field:], le.Uint64(m[field:])+uint64(rng.IntN(7))-3)
			sum := fnv.New64a()
			_, _ = sum.Write(m[:56])
			le.PutUint64(m[56:], sum.Sum64())
			what += "meta data with a new checksum, "
		case 8:
			p := at()
			copy(p[16:], p[16+8*rng.IntN(16):])
			what += "elements moved, "
		default:
			at()[rng.IntN(page)] ^= 1 << rng.IntN(8)
			what += "a bit, "
		}
	}
	if err := os.WriteFile(path, b[:cut], 0o600); err != nil {
		t.Fatal(err)
	}
	return strings.TrimSuffix(what, ", ")
}
