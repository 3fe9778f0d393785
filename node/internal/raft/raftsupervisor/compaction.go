package raftsupervisor

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Raft counts only entries, which range from a few bytes to megabytes, and ignores what a
// snapshot costs. These limits replace its trigger.
const (
	// snapshotInterval is the least time between two checks of the number of entries.
	snapshotInterval = 10 * time.Second
	// A snapshot is due after snapshotEntries entries, or one entry for each
	// snapshotBytesPerEntry of the previous snapshot if that is more. Replaying them then takes
	// about as long as loading that snapshot.
	snapshotEntries       = 8192
	snapshotBytesPerEntry = 2 << 10
	// A snapshot is also due after snapshotLogBytes of entries, or half the size of the previous
	// snapshot if that is more.
	snapshotLogBytes = 64 << 20
	// After a snapshot, the log keeps trailingEntries entries for peers that lag, but no more
	// than trailingBytes.
	trailingEntries = 10240
	trailingBytes   = 64 << 20
	// volumeUnit is the precision of the limits in bytes.
	volumeUnit = 1 << 20
)

// snapshotDue reports whether the log since a snapshot of the given size calls for another.
func snapshotDue(entries uint64, logBytes, snapshotBytes int64) bool {
	return entries >= uint64(max(snapshotEntries, snapshotBytes/snapshotBytesPerEntry)) ||
		logBytes >= max(snapshotLogBytes, snapshotBytes/2)
}

// logVolume measures the entries that one raft instance has applied.
type logVolume struct {
	grown chan struct{} // capacity 1; receives when a mark is added

	mu    sync.Mutex
	marks []uint64 // for each volumeUnit, the index of the entry that completed it
	rest  int      // bytes since the last mark
}

func newLogVolume() *logVolume { return &logVolume{grown: make(chan struct{}, 1)} }

func (v *logVolume) add(index uint64, size int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for v.rest += size; v.rest >= volumeUnit; v.rest -= volumeUnit {
		v.marks = append(v.marks, index)
		syncutil.Notify(v.grown)
	}
}

// after returns the size of the entries after index, and forgets earlier ones that trailing
// does not need. index must not decrease between calls.
func (v *logVolume) after(index uint64) int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	first, _ := slices.BinarySearch(v.marks, index+1)
	units := len(v.marks) - first
	v.marks = v.marks[max(0, first-trailingBytes/volumeUnit):]
	return int64(units) * volumeUnit
}

// trailing returns how many entries to keep of a log that ends at last.
func (v *logVolume) trailing(last uint64) uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	if i := len(v.marks) - trailingBytes/volumeUnit; i >= 0 && v.marks[i] <= last {
		return min(trailingEntries, last-v.marks[i]+1)
	}
	return trailingEntries
}

// compact takes snapshots, after which raft truncates the log, until the instance has stopped.
func (s *Supervisor) compact(inst *Instance) {
	volume := inst.volume
	// The random part keeps the nodes from writing their snapshots at the same time.
	interval := func() time.Duration { return snapshotInterval + rand.N(snapshotInterval) }
	timer := time.NewTimer(interval())
	defer timer.Stop()
	for grown := volume.grown; ; {
		countEntries := false
		select {
		case <-grown:
		case <-timer.C:
			timer.Reset(interval())
			countEntries, grown = true, volume.grown
		case <-inst.stopped:
			return
		}
		var index, entries uint64
		var size int64
		if newest := s.Snapshots.Newest(); newest != nil {
			index, size = newest.Index, newest.Size
		}
		last := inst.Raft.LastIndex()
		if countEntries && last > index {
			entries = last - index
		}
		if !snapshotDue(entries, volume.after(index), size) {
			continue
		}
		s.reconfigure(inst, func(cfg *raft.ReloadableConfig) { cfg.TrailingLogs = volume.trailing(last) })
		if inst.Wait(context.Background(), inst.Raft.Snapshot()) != nil { // raft has logged it
			grown = nil // retry only at the next interval
		}
	}
}
