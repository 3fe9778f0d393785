// Package credential parses secrets, gossip keys and certificates, and reloads
// them from their files while a node runs.
package credential

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// ReloadInterval is the minimum time between two reads of the files.
const ReloadInterval = time.Second

const maxFileSize = 4 << 20

// Reloader holds the last valid value parsed from a set of files. It compares
// contents, not modification times, so it notices a swapped symlink too.
type Reloader[T any] struct {
	state   atomic.Pointer[state[T]]
	require atomic.Pointer[func(*T) error]
	source  *source[T] // nil if the value never changes
}

type state[T any] struct {
	value *T
	err   error // of the latest reload
}

type source[T any] struct {
	paths []string
	parse func(files [][]byte) (*T, error)

	mu      sync.Mutex
	pipes   map[string][]byte // contents of the paths that can be read only once
	sum     [sha256.Size]byte // of the contents in use
	checked time.Time
}

// Fixed returns a Reloader whose value never changes.
func Fixed[T any](value *T) *Reloader[T] {
	r := new(Reloader[T])
	r.state.Store(&state[T]{value: value})
	return r
}

// Load reads the files and parses them. A pipe is read only once.
func Load[T any](parse func(files [][]byte) (*T, error), paths ...string) (*Reloader[T], error) {
	s := &source[T]{paths: paths, parse: parse, pipes: map[string][]byte{}, checked: time.Now()}
	for _, path := range paths {
		info, err := os.Stat(path)
		if err == nil && !info.Mode().IsRegular() && s.pipes[path] == nil {
			s.pipes[path], err = readFile(path)
		}
		if err != nil {
			return nil, err
		}
	}
	files, sum, err := s.read()
	if err != nil {
		return nil, err
	}
	value, err := parse(files)
	if err != nil {
		return nil, err
	}
	r := Fixed(value)
	r.source, s.sum = s, sum
	return r, nil
}

func (s *source[T]) read() (files [][]byte, sum [sha256.Size]byte, err error) {
	for _, path := range s.paths {
		data, ok := s.pipes[path]
		if !ok {
			if data, err = readFile(path); err != nil {
				return nil, sum, err
			}
		}
		files, sum = append(files, data), sha256.Sum256(append(sum[:], data...))
	}
	return files, sum, nil
}

func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxFileSize+1))
	if len(data) > maxFileSize {
		return nil, fmt.Errorf("%s is larger than %d MiB", path, maxFileSize>>20)
	}
	return data, err
}

// Paths returns the files, or nil for a fixed value.
func (r *Reloader[T]) Paths() []string {
	if r.source == nil {
		return nil
	}
	return r.source.paths
}

// Require makes later reloads reject a value that fails check.
func (r *Reloader[T]) Require(check func(*T) error) { r.require.Store(&check) }

// Last returns the value in use without touching the disk. It returns nil for a
// nil or zero Reloader.
func (r *Reloader[T]) Last() *T { return r.load().value }

// Err returns why the latest reload failed, or nil.
func (r *Reloader[T]) Err() error { return r.load().err }

func (r *Reloader[T]) load() state[T] {
	if r == nil {
		return state[T]{}
	}
	return *cmp.Or(r.state.Load(), new(state[T]))
}

// Current reloads the files if that is due and returns the value in use. It does
// not wait for a reload on another goroutine.
func (r *Reloader[T]) Current() *T {
	if r == nil || r.source == nil || !r.source.mu.TryLock() {
		return r.Last()
	}
	s := r.source
	defer s.mu.Unlock()
	// Slightly early, so that a caller who ticks at ReloadInterval is never turned away.
	if time.Since(s.checked) < ReloadInterval*9/10 {
		return r.Last()
	}
	s.checked = time.Now()
	value := r.Last()
	files, sum, err := s.read()
	if err == nil && sum != s.sum {
		var next *T
		next, err = s.parse(files)
		if check := r.require.Load(); err == nil && check != nil {
			err = (*check)(next)
		}
		if err == nil {
			value, s.sum = next, sum
		}
	}
	r.state.Store(&state[T]{value, err})
	return value
}

// Poller returns a function that reloads r and logs each new value and each new
// failure once. name says what the files hold; attrs describes a value.
func (r *Reloader[T]) Poller(log *slog.Logger, name string, attrs func(*T) []any) func() {
	logged, failure, loggedAt := r.Last(), "", time.Time{}
	return func() {
		r.Current()
		switch now := r.load(); {
		case now.err != nil:
			// The text of an expiry error includes the current time.
			if failure == "" || failure != now.err.Error() && time.Since(loggedAt) >= time.Minute {
				log.Error("cannot reload the "+name+", keeping the previous one", "err", now.err)
				failure, loggedAt = now.err.Error(), time.Now()
			}
		case now.value != logged || failure != "":
			log.Info(name+" reloaded", attrs(now.value)...)
			logged, failure = now.value, ""
		}
	}
}
