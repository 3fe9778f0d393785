package rivals

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

const (
	// timelineFile carries a timelineRecord over a restart. Only an ephemeral node writes it.
	timelineFile = "timeline.json"
	// timelineInterval is how often that file is written. The recorded time of a stop can be this much too early.
	timelineInterval = 5 * time.Second
)

// timelineRecord has the fields of a Timeline, and those from which a restarted node derives its own.
type timelineRecord struct {
	Format    int    `json:"format"`
	ClusterID string `json:"cluster_id"`
	BeganMs   int64  `json:"began_ms"`
	StoppedMs int64  `json:"stopped_ms,omitempty"`
	ResumedMs int64  `json:"resumed_ms,omitempty"`

	ActiveMs int64 `json:"active_ms"`       // when the node last had a serving leader
	Mixed    bool  `json:"mixed,omitempty"` // a member was persistent, or of a release without timelines
}

// timeline is what a node knows about its cluster's Timeline.
type timeline struct {
	mu        sync.Mutex
	record    timelineRecord
	restarted bool // no leader has served the node since it read the record
}

func loadTimeline(dir *datadir.Dir, clusterID string) *timeline {
	var r timelineRecord
	// The peers make up for a damaged file.
	if found, _ := dir.Read(timelineFile, &r); found && recovery.Related(r.ClusterID, clusterID) {
		return &timeline{record: r, restarted: true}
	}
	return &timeline{}
}

// Timeline returns the timeline of the node's cluster, or nil unless all its members are ephemeral.
func (m *Monitor) Timeline() *Timeline {
	t := m.timeline
	t.mu.Lock()
	defer t.mu.Unlock()
	switch r := t.record; {
	case !m.Cfg.Ephemeral || r.Mixed || r.BeganMs == 0:
		return nil
	case t.restarted:
		return &Timeline{BeganMs: r.BeganMs, StoppedMs: r.ActiveMs}
	default:
		return &Timeline{BeganMs: r.BeganMs, StoppedMs: r.StoppedMs, ResumedMs: r.ResumedMs}
	}
}

// merge adopts the beginning and the latest completed outage that another member knows.
func (t *timeline) merge(other *Timeline) {
	if other == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	r := &t.record
	if r.BeganMs == 0 || other.BeganMs < r.BeganMs {
		r.BeganMs = other.BeganMs
	}
	if other.ResumedMs > r.ResumedMs {
		r.StoppedMs, r.ResumedMs = other.StoppedMs, other.ResumedMs
	}
}

// KeepTimeline updates and saves the timeline of an ephemeral node while its cluster serves.
func (m *Monitor) KeepTimeline(ctx context.Context) error {
	caughtUp := m.Life.CaughtUp()
	if !m.Cfg.Ephemeral {
		caughtUp = nil
	}
	select {
	case <-caughtUp:
	case <-ctx.Done():
	}
	for ; ctx.Err() == nil; _ = syncutil.Sleep(ctx, timelineInterval) {
		if m.Life.Facts().Member != nil {
			continue
		}
		record, news := m.advanceTimeline()
		if err := m.DataDir.Write(timelineFile, record); err != nil {
			m.LogLimited("timeline", "cannot save when the cluster has served; retrying", "err", err)
		}
		if news {
			m.exchangeServed(ctx)
		}
	}
	return nil
}

// advanceTimeline records that the cluster serves now. Only the leader can tell that the cluster has
// begun or resumed, and news then asks for the members to be told.
func (m *Monitor) advanceTimeline() (_ timelineRecord, news bool) {
	now, leads, mixed := m.Clock.Wall(), m.Raft.Leader() == m.Ident.ID, false
	for _, peer := range m.discovery.Peers() {
		mixed = mixed || peer.State != "" && !peer.Meta.Ephemeral
	}
	firstGrant := now.Add(m.View().Cluster().GrantBar - m.Served())

	t := m.timeline
	t.mu.Lock()
	defer t.mu.Unlock()
	r := &t.record
	if leads && r.BeganMs == 0 {
		r.BeganMs, news = firstGrant.UnixMilli(), true
	}
	if leads && t.restarted {
		r.StoppedMs, r.ResumedMs, news = r.ActiveMs, now.UnixMilli(), true
	}
	t.restarted = false
	r.Format, r.ClusterID, r.ActiveMs, r.Mixed = datadir.Format, m.Ident.ClusterID(), now.UnixMilli(), mixed
	return *r, news
}
