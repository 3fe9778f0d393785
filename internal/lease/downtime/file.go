package downtime

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"os"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// The file holds the node's newest activity, after its length and its CRC-32. It is overwritten
// in place and never synced: an older activity is still true, and a torn one is ignored.
const headerBytes = 8

// saveActivities writes this node's activities until ctx is done.
func (r *Recorder) saveActivities(ctx context.Context) {
	for r.file != "" {
		select {
		case a := <-r.save:
			if err := writeActivity(r.file, a); err != nil {
				r.log.Debug("saving the activity failed", "error", err)
			}
		case <-ctx.Done():
			return
		}
	}
}

func writeActivity(file string, a *nodepb.Activity) error {
	data, err := proto.MarshalOptions{}.MarshalAppend(make([]byte, headerBytes), a)
	if err != nil {
		return err
	}
	binary.LittleEndian.PutUint32(data, uint32(len(data)-headerBytes))
	binary.LittleEndian.PutUint32(data[4:], crc32.ChecksumIEEE(data[headerBytes:]))
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

// readActivity returns nil if the file is missing or damaged.
func readActivity(file string) *nodepb.Activity {
	data, err := os.ReadFile(file)
	if err != nil || len(data) < headerBytes {
		return nil
	}
	size, sum, body := binary.LittleEndian.Uint32(data), binary.LittleEndian.Uint32(data[4:]), data[headerBytes:]
	a := &nodepb.Activity{}
	intact := int64(size) <= int64(len(body)) && crc32.ChecksumIEEE(body[:size]) == sum
	if !intact || proto.Unmarshal(body[:size], a) != nil || a.At.GetClock() == 0 {
		return nil
	}
	return a
}

// recordPreviousBoot records bounds for the grants that an earlier process left behind. It waits
// until the replica has this process's session, and so all of those grants.
func (r *Recorder) recordPreviousBoot(ctx context.Context, a *nodepb.Activity) {
	woken, unwatch := r.machine.Watch(fsm.InstanceTopic(r.self.InstanceID))
	defer unwatch()
	for {
		if _, ok := r.machine.View().Instance(r.self.InstanceID); ok {
			break
		}
		select {
		case <-woken:
		case <-ctx.Done():
			return
		}
	}
	for _, e := range r.machine.View().History(fsm.HistoryQuery{Limit: math.MaxInt}) {
		if e.Who.InstanceID != a.Holder {
			continue
		}
		// The earlier process may not have reported the stop if it held the grant until it died, or
		// if its last activity still lists the grant as idle.
		heldUntilDeath := e.EndedRevision == 0 || e.EndReason.Died()
		if heldUntilDeath || idleGrant(a, e.Token) != nil {
			r.mu.Lock()
			r.addBound(e.Key, e.Token, e.EndedRevision, a)
			r.mu.Unlock()
		}
	}
}
