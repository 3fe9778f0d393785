package lease

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/propose"
)

const (
	// minRecordedSuspend is the shortest suspend that the ledger records. Shorter ones cost no
	// lease, and some hosts have many.
	minRecordedSuspend = time.Second
	// maxSuspendRecords limits the grants for which one suspend is recorded, so that the
	// ledger keeps room for other history.
	maxSuspendRecords    = 100
	suspendRecordTimeout = 30 * time.Second
)

// suspendLog records a host suspend in the ledger, once for each grant that this process held
// at the time. It is best effort: a record that cannot be committed soon is dropped.
type suspendLog struct {
	instanceID string
	propose    propose.Func
	log        *slog.Logger
	wake       chan struct{} // capacity 1

	mu      sync.Mutex
	records []*fsm.RecordSleep
}

func newSuspendLog(instanceID string, propose propose.Func, log *slog.Logger) *suspendLog {
	return &suspendLog{instanceID: instanceID, propose: propose, log: log, wake: make(chan struct{}, 1)}
}

// record queues a suspend of length d for grants, which maps keys to tokens.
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
	syncutil.Notify(l.wake)
}

// run proposes the queued records until ctx is done.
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
