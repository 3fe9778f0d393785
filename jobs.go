package miwnode

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// Job is a snapshot of the ticks that a lease's Record method has stored under one key, or of the
// runs of a schedule.
type Job struct {
	// Key is the key of the lease, such as "mailer", GROUP/KEY, workers/ID or schedules/NAME.
	Key string
	// Total is the number of ticks or runs.
	Total uint64
	// LastAt and Outcome describe the last tick, or the last run or skip of a schedule. They and the
	// fields below are zero for a schedule that has had neither.
	LastAt  time.Time
	Outcome string
	// InstanceID and NodeID identify the owner at that time. [App.Owner] returns the current one.
	InstanceID, NodeID string
}

// Jobs returns the jobs of the whole cluster, ordered by key, like "miwnode jobs" without the internal
// ones. The cluster keeps about 20,000, and drops those that have gone longest without a tick.
//
// Like [Workers.List], it sees every change that has completed on any replica, and waits for Run and
// a quorum until ctx is done. The usual errors are [ErrNoQuorum] and, once Run has returned, [ErrClosing].
func (a *App) Jobs(ctx context.Context) ([]Job, error) {
	if err := a.catchUp(ctx, "jobs"); err != nil {
		return nil, fmt.Errorf("list jobs: %w", err)
	}
	var jobs []Job
	for j := range a.svc.Cluster.View().Jobs("", "") {
		if strings.HasPrefix(j.Key, "miw/") {
			continue
		}
		job := Job{Key: j.Key, Total: j.Total}
		for r := range j.Recent() { // j.LastAt and j.Owner also change when a schedule is defined
			job.LastAt, job.Outcome = time.Unix(0, max(r.At, r.EndedAt)), r.Outcome
			job.InstanceID, job.NodeID = r.Who.InstanceID, r.Who.NodeID
		}
		jobs = append(jobs, job)
	}
	return jobs, nil
}
