package raftsupervisor

import (
	"bufio"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/shared/snapshothead"
	"github.com/miwnode/miwnode/node/internal/health/checksum"
)

// replayFilter keeps the state machine from going backwards when raft restarts inside the
// process. Raft then replays a snapshot and entries that the machine has already applied, and
// the filter skips them. It also records the checksum and the apply time of each new entry.
type replayFilter struct {
	*fsm.Machine
	hooks     *failpoint.Hooks
	observe   func(time.Duration)
	checksums *checksum.Recorder
	volume    *logVolume
}

var _ raft.FSM = replayFilter{}

// Apply implements raft.FSM.
func (f replayFilter) Apply(l *raft.Log) any {
	f.volume.add(l.Index, len(l.Data))
	if rev := f.View().Revision(); l.Index <= rev && rev > 0 {
		return &fsm.Outcome{Revision: rev}
	}
	start := time.Now()
	out := f.Machine.Apply(l).(*fsm.Outcome)
	if out.Err == nil {
		f.checksums.Applied(l, out.Events)
	}
	f.observe(time.Since(start))
	return out
}

// Restore implements raft.FSM.
func (f replayFilter) Restore(r io.ReadCloser) error {
	if err := failpoint.Hit(f.hooks, failpoint.SnapshotRestore); err != nil {
		return err
	}
	before := f.View()
	if err := f.restore(r); err != nil {
		return err
	}
	if after := f.View(); after != before {
		f.checksums.Loaded(after)
	}
	return failpoint.Hit(f.hooks, failpoint.SnapshotRestored)
}

func (f replayFilter) restore(r io.ReadCloser) error {
	defer r.Close()
	buffered := bufio.NewReader(r)
	if revision, ok := snapshothead.Revision(buffered); ok && revision > 0 && revision <= f.View().Revision() {
		return nil
	}
	return f.Machine.Restore(io.NopCloser(buffered))
}
