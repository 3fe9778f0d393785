package worker

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"math/bits"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	workerLogBytes = 128 << 10
	totalLogBytes  = 32 << 20
	lineOverhead   = 144 // a storedLine, and as much spare capacity
)

// logKey identifies a worker. A declared worker has the same ID again after a delete.
type logKey struct {
	WorkerID  string `json:"worker_id"`
	CreatedAt int64  `json:"created_at"`
}

func logKeyOf(w *fsm.Worker) logKey { return logKey{w.ID, w.CreatedAt} }

func (k logKey) exists(v *fsm.View) bool {
	w, ok := v.Worker(k.WorkerID)
	return ok && logKeyOf(w) == k
}

// logStore holds the recent output of the workers that ran on this instance.
type logStore struct {
	c Cluster

	mu      sync.Mutex
	buffers map[logKey]*logBuffer // guarded by mu
	seq     uint64                // guarded by mu: counts the lines
}

type storedLine struct {
	at           time.Time
	seq, token   uint64
	stream, text string
}

// logBuffer holds the lines of one worker, with stderr in the second queue. A command's last error
// can arrive before a whole pipe of earlier stdout, which must not evict it.
type logBuffer [2]struct {
	lines []storedLine
	bytes int
}

// logShare returns the size of each of n buffers. It changes only at powers of two.
func logShare(n int) int { return min(workerLogBytes, totalLogBytes>>bits.Len(uint(n))) }

// trim drops the oldest lines of the larger queue until b fits. It clips a queue's last line instead.
func (b *logBuffer) trim(size int) {
	for b[0].bytes+b[1].bytes > size {
		q := &b[0]
		if b[1].bytes > q.bytes {
			q = &b[1]
		}
		if first := &q.lines[0]; len(q.lines) == 1 && size/4 > lineOverhead {
			first.text = strings.ToValidUTF8(first.text[:size/4], "") + "…"
			q.bytes = lineOverhead + len(first.text)
		} else {
			q.bytes -= lineOverhead + len(first.text)
			*first, q.lines = storedLine{}, q.lines[1:]
		}
	}
}

// add stores a line, unless the worker has been deleted.
func (s *logStore) add(key logKey, token uint64, stream, text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.buffers[key]
	if b == nil {
		if !key.exists(s.c.View()) {
			return
		}
		if share := logShare(len(s.buffers) + 1); share < logShare(len(s.buffers)) {
			for _, b := range s.buffers {
				b.trim(share)
				b[0].lines, b[1].lines = slices.Clone(b[0].lines), slices.Clone(b[1].lines)
			}
		}
		b = new(logBuffer)
		s.buffers[key] = b
	}
	q := &b[0]
	if stream == "stderr" {
		q = &b[1]
	}
	s.seq++
	q.lines = append(q.lines, storedLine{time.Now(), s.seq, token, stream, strings.Clone(text)}) // text may be part of a larger string
	q.bytes += lineOverhead + len(text)
	b.trim(logShare(len(s.buffers)))
}

// serve responds to a logQuery.
func (s *logStore) serve(query []byte) ([]byte, error) {
	var q logQuery
	if err := json.Unmarshal(query, &q); err != nil {
		return nil, err
	}
	var stored []storedLine
	s.mu.Lock()
	if b := s.buffers[q.logKey]; b != nil {
		stored = slices.Concat(b[0].lines, b[1].lines)
	}
	s.mu.Unlock()
	slices.SortFunc(stored, func(a, b storedLine) int { return cmp.Compare(a.seq, b.seq) })
	var lines []LogLine
	for _, l := range lastLines(stored, q.Limit) {
		lines = append(lines, LogLine{At: l.at.UTC(), Token: l.token, Stream: l.stream, Text: l.text})
	}
	return json.Marshal(lines)
}

// sweep frees the output of deleted workers, at most once a second, until ctx is done.
func (s *logStore) sweep(ctx context.Context) {
	wake, unwatch := s.c.Watch(fsm.WorkersTopic)
	defer unwatch()
	for syncutil.Sleep(ctx, time.Second) == nil {
		s.mu.Lock()
		v := s.c.View()
		maps.DeleteFunc(s.buffers, func(k logKey, _ *logBuffer) bool { return !k.exists(v) })
		s.mu.Unlock()
		select {
		case <-wake:
		case <-ctx.Done():
		}
	}
}
