package opstest

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
)

// singleton is work that counts its runs in its checkpoint. It checks for overlaps, lower tokens and
// older checkpoints, and adds up the time in which it does not run.
type singleton struct {
	t          *testing.T
	losesState bool // the operation leaves no replica with data

	mu     sync.Mutex
	holder context.Context // the process that runs the work, or nil
	token  uint64
	saved  int
	last   time.Time // of the latest step
	idle   time.Duration
}

// run does the work in a process, whose context ends when it is killed.
func (s *singleton) run(process, ctx context.Context, l *coord.Lease) error {
	checkpoint, err := l.LastCheckpoint(ctx)
	if err != nil {
		return err
	}
	found, _ := strconv.Atoi(string(checkpoint))
	record := func(f func()) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if process.Err() == nil {
			f()
		}
	}
	record(func() { s.begin(process, l.Token(), found) })
	defer record(func() { s.holder = nil })
	if l.Checkpoint(ctx, []byte(strconv.Itoa(found+1))) == nil {
		record(func() { s.saved = found + 1 })
	}
	for {
		record(s.step)
		select {
		case <-ctx.Done():
			return nil
		case <-l.Draining():
			return nil
		case <-time.After(sec / 2):
		}
	}
}

func (s *singleton) begin(process context.Context, token uint64, found int) {
	if s.held() {
		s.t.Errorf("the run with token %d overlaps that with %d", token, s.token)
	}
	if token < s.token {
		s.t.Errorf("token %d after %d", token, s.token)
	}
	if found < s.saved && !s.losesState {
		s.t.Errorf("checkpoint %d after %d", found, s.saved)
	}
	s.holder, s.token = process, token
}

func (s *singleton) held() bool { return s.holder != nil && s.holder.Err() == nil }

func (s *singleton) step() {
	if gap := time.Since(s.last); gap > sec {
		s.idle += gap
	}
	s.last = time.Now()
}

func (s *singleton) running() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.held() && time.Since(s.last) <= sec
}

// resetIdle returns the time without work since the previous call.
func (s *singleton) resetIdle() (idle time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.step()
	idle, s.idle = s.idle, 0
	return idle
}
