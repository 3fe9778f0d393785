package session

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/propose"
)

const (
	// minRecordedSuspend is the shortest sleep that goes into the ledger: shorter ones
	// cost no lease, and some machines have many.
	minRecordedSuspend = time.Second
	// maxSuspendRecords bounds the grants beside which one sleep is noted: the ledger
	// has to hold what else happened.
	maxSuspendRecords    = 100
	suspendRecordTimeout = 30 * time.Second
)

// suspendLog has the ledger note that this machine slept, beside the grants that
// this process had when it fell asleep. Nothing depends on it: a note that can't
// be committed soon is dropped.
type suspendLog struct {
	instanceID string
	propose    propose.Func
	log        *slog.Logger
	wake       chan struct{} // one slot

	mu      sync.Mutex
	records []*fsm.RecordSleep
}

func newSuspendLog(instanceID string, propose propose.Func, log *slog.Logger) *suspendLog {
	return &suspendLog{instanceID: instanceID, propose: propose, log: log, wake: make(chan struct{}, 1)}
}

// record notes a sleep beside grants: tokens by key.
func (l *suspendLog) record(d time.Duration, grants map[string]uint64) {
	if d < minRecordedSuspend || len(grants) == 0 {
		return
	}
	keys := slices.Sorted(maps.Keys(grants))
	keys = keys[:min(len(keys), maxSuspendRecords)]
	l.mu.Lock()
	for _, key := range keys {
		if len(l.records) < maxSuspendRecords {
			l.records = append(l.records, &fsm.RecordSleep{Key: key, Token: grants[key], InstanceId: l.instanceID, SleptNs: int64(d)})
		}
	}
	l.mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// run proposes the notes until ctx ends.
func (l *suspendLog) run(ctx context.Context) error {
	for {
		select {
		case <-l.wake:
		case <-ctx.Done():
			return nil
		}
		l.mu.Lock()
		records := l.records
		l.records = nil
		l.mu.Unlock()
		limit, cancel := context.WithTimeout(ctx, suspendRecordTimeout)
		for _, record := range records {
			r, err := l.propose(limit, record)
			if err == nil {
				err = fsm.ResultErr(r)
			}
			if err != nil {
				l.log.Debug("recording a host suspend in the ledger failed", "key", record.Key, "error", err)
			}
		}
		cancel()
	}
}
