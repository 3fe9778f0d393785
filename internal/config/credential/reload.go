// Package credential parses secrets, gossip keys, tokens and certificates, and reloads
// them from their files while a node runs.
package credential

import (
	"cmp"
	"crypto/sha256"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/config/userfile"
)

// ReloadInterval is the minimum time between two reads of the files by Current.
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

	changes syncutil.Broadcast

	mu       sync.Mutex
	pipes    map[string][]byte // contents of the paths that can be read only once
	sums     []checksum        // of the files in use
	reported []checksum        // of the files that were in use when Reload last succeeded
	checked  time.Time
}

type checksum = [sha256.Size]byte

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
			s.pipes[path], err = userfile.ReadLimit(path, maxFileSize)
		}
		if err != nil {
			return nil, err
		}
	}
	files, sums, err := s.read()
	if err != nil {
		return nil, err
	}
	value, err := parse(files)
	if err != nil {
		return nil, err
	}
	r := Fixed(value)
	r.source, s.sums, s.reported = s, sums, sums
	return r, nil
}

func (s *source[T]) read() (files [][]byte, sums []checksum, err error) {
	for _, path := range s.paths {
		data, ok := s.pipes[path]
		if !ok {
			if data, err = userfile.ReadLimit(path, maxFileSize); err != nil {
				return nil, nil, err
			}
		}
		files, sums = append(files, data), append(sums, sha256.Sum256(data))
	}
	return files, sums, nil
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
	if time.Since(s.checked) >= ReloadInterval*9/10 {
		_ = r.reload() // available from Err
	}
	return r.Last()
}

// Reload reloads the files now. It returns those that have changed since the previous
// successful call, even if Current has picked them up already.
func (r *Reloader[T]) Reload() (changed []string, err error) {
	if r == nil || r.source == nil {
		return nil, nil
	}
	s := r.source
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := r.reload(); err != nil {
		return nil, err
	}
	for i, path := range s.paths {
		if s.sums[i] != s.reported[i] {
			changed = append(changed, path)
		}
	}
	s.reported = s.sums
	return changed, nil
}

// reload replaces the value if the files have changed and are valid. The caller holds
// source.mu.
func (r *Reloader[T]) reload() error {
	s := r.source
	s.checked = time.Now()
	value := r.Last()
	files, sums, err := s.read()
	if err == nil && !slices.Equal(sums, s.sums) {
		var next *T
		next, err = s.parse(files)
		if check := r.require.Load(); err == nil && check != nil {
			err = (*check)(next)
		}
		if err == nil {
			value, s.sums = next, sums
			defer s.changes.Send()
		}
	}
	r.state.Store(&state[T]{value, err})
	return err
}

// Changed returns a channel that is closed when the value is next replaced, or nil if it
// never is.
func (r *Reloader[T]) Changed() <-chan struct{} {
	if r == nil || r.source == nil {
		return nil
	}
	return r.source.changes.Wait()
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
