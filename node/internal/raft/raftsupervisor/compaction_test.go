package raftsupervisor

import (
	"bytes"
	"io"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
)

func TestSnapshotDue(t *testing.T) {
	for _, c := range []struct {
		entries       uint64
		log, snapshot int64
		want          bool
	}{
		{8191, 63 << 20, 0, false},
		{8192, 0, 16 << 20, true},
		{1, 64 << 20, 16 << 20, true},
		{100_000, 99 << 20, 200 << 20, false},
		{102_400, 0, 200 << 20, true},
		{1, 100 << 20, 200 << 20, true},
	} {
		if got := snapshotDue(c.entries, c.log, c.snapshot); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestCompaction_AfterManyEntries(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		const last = trailingEntries + 100
		s.append(1, 1, 1, last-1, last)
		time.Sleep(2 * snapshotInterval)
		s.wantLog(last, last-trailingEntries+1)
	})
}

func TestCompaction_AfterFewLargeEntries(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.append(1, 1, 1, 99, 100)
		// Only the measure is large, so that the test need not write that much.
		large, volume := newLogVolume(), s.Instance.Load().volume
		for index := range uint64(99) {
			large.add(index+1, 2<<20)
		}
		synctest.Wait()
		volume.mu.Lock()
		volume.marks = large.marks // at once, because the entries are already applied
		volume.mu.Unlock()
		volume.add(100, 2<<20)
		synctest.Wait()
		s.wantLog(100, 100-trailingBytes/(2<<20)+1)
	})
}

func TestCompaction_MeasuresAppliedEntries(t *testing.T) {
	runScripted(t, func(t *testing.T, s *scriptedRaft) {
		s.append(1, 1, 1, 10, 11)
		data, err := fsm.EncodeBatch(&fsm.Batch{Stamp: 1})
		check(t, err)
		if got := s.Instance.Load().volume.rest; got != 10*len(data) {
			t.Errorf("measured %d bytes, want %d", got, 10*len(data))
		}
	})
}

// wantLog checks the index of the newest snapshot, and the first index of the log.
func (s *scriptedRaft) wantLog(snapshot, first uint64) {
	s.t.Helper()
	if newest := s.Snapshots.Newest(); newest == nil || newest.Index != snapshot || newest.Size == 0 {
		s.t.Fatalf("the newest snapshot is %+v, want one at %d", newest, snapshot)
	}
	if got, err := s.Store.FirstIndex(); got != first {
		s.t.Errorf("the log begins at %d (%v), want %d", got, err, first)
	}
}

// A replica loads a newer snapshot, and reads only the beginning of any other.
func TestReplayFilter_Restore(t *testing.T) {
	f := replayFilter{Machine: fsm.NewMachine(fsm.MachineOptions{}), hooks: &failpoint.Hooks{}}
	for _, index := range []uint64{5, 7} {
		_, body := snapshotRequest(index, 1)
		if check(t, f.restore(io.NopCloser(body))); f.View().Revision() != index {
			t.Fatalf("revision %d after the snapshot at %d", f.View().Revision(), index)
		}
	}
	for _, index := range []uint64{6, 7} {
		_, body := snapshotRequest(index, 1)
		before := f.View()
		long := io.MultiReader(body, bytes.NewReader(make([]byte, 1<<16)), iotest.ErrReader(raft.ErrRaftShutdown))
		if check(t, f.restore(io.NopCloser(long))); f.View() != before {
			t.Errorf("the snapshot at %d replaced revision 7", index)
		}
	}
}
