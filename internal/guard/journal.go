//go:build linux

package guard

import (
	"os"
	"sync"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// compactAfter is how much the runs file may exceed twice its last compacted size.
const compactAfter = 256 << 10

// journal writes the runs file on its own goroutine, so that a hung disk delays new commands
// but never the stopping of running ones. All pending records share one sync.
type journal struct {
	dir  string
	head runsHeader
	wake func() // notifies the loop of new results

	mu      sync.Mutex
	waiting []record      // guarded by mu
	results []recorded    // guarded by mu
	busy    bool          // guarded by mu; a write is in progress
	closed  bool          // guarded by mu
	work    chan struct{} // capacity 1

	// Owned by the goroutine.
	f    *os.File
	size int64
	base int64 // size after the last rewrite
	live liveRecords
}

// recorded is the outcome of writing a run's first record.
type recorded struct {
	run uint64
	err error
}

// openJournal starts a new runs file that keeps the given records of earlier starts.
func openJournal(dir string, head runsHeader, kept []record, wake func()) (*journal, error) {
	for i := range kept {
		kept[i].Run = 0 // run numbers are only meaningful within one guard
	}
	content := encodeRuns(head, kept)
	f, err := replaceRuns(dir, content)
	if err != nil {
		return nil, err
	}
	j := &journal{dir: dir, head: head, wake: wake, work: make(chan struct{}, 1), f: f, size: int64(len(content)), live: liveRecords{kept: kept}}
	go j.serve()
	return j, nil
}

// add queues a record. For a run's first record, take later returns the outcome.
func (j *journal) add(r record) { j.put(r) }

// end queues the end of a run. It is not synced, because a stale record only names a process
// that is gone.
func (j *journal) end(run uint64) { j.put(record{End: run}) }

func (j *journal) put(r record) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.waiting = append(j.waiting, r)
}

// flush starts writing the queued records.
func (j *journal) flush() {
	j.mu.Lock()
	defer j.mu.Unlock()
	if len(j.waiting) == 0 {
		return
	}
	syncutil.Notify(j.work)
}

// take returns the outcomes since the last call.
func (j *journal) take() []recorded {
	j.mu.Lock()
	defer j.mu.Unlock()
	r := j.results
	j.results = nil
	return r
}

// close stops the journal. It reports whether no write is in progress, in which case the data
// directory may be unlocked.
func (j *journal) close() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.closed = true
	return !j.busy
}

// serve runs until the process exits.
func (j *journal) serve() {
	for range j.work {
		j.mu.Lock()
		batch := j.waiting
		j.waiting = nil
		j.busy = len(batch) > 0 && !j.closed
		busy := j.busy
		j.mu.Unlock()
		if !busy {
			continue
		}
		err := j.write(batch)
		j.mu.Lock()
		j.busy = false
		for _, r := range batch {
			if r.isFirst() {
				j.results = append(j.results, recorded{r.Run, err})
			}
		}
		waiting := len(j.results) > 0
		j.mu.Unlock()
		if waiting {
			j.wake()
		}
	}
}

// isFirst reports whether a command waits for this record.
func (r record) isFirst() bool { return r.End == 0 && r.PGID == 0 }

// write appends the batch, syncs it if a command waits for it, and compacts the file when
// needed. If that fails, the records already in the file still cover every process.
func (j *journal) write(batch []record) error {
	sync := false
	for _, r := range batch {
		j.live.apply(r)
		sync = sync || r.isFirst()
	}
	if j.live.len() == 0 || j.size > 2*j.base+compactAfter {
		return j.rewrite(j.live.all())
	}
	b := appendRecords(nil, batch)
	_, err := j.f.WriteAt(b, j.size)
	if err == nil && sync {
		err = j.f.Sync()
	}
	if err != nil {
		j.f.Truncate(j.size)
		return err
	}
	j.size += int64(len(b))
	return nil
}

// rewrite replaces the file with the live records. If there are none, it truncates the file,
// which needs no sync.
func (j *journal) rewrite(live []record) error {
	content := encodeRuns(j.head, live)
	if len(live) == 0 {
		if err := j.f.Truncate(int64(len(content))); err != nil {
			return err
		}
	} else {
		f, err := replaceRuns(j.dir, content)
		if err != nil {
			return err
		}
		j.f.Close()
		j.f = f
	}
	j.size, j.base = int64(len(content)), int64(len(content))
	return nil
}
