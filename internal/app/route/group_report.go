package route

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// This file tells operators about shards that differ between replicas, or have changed.
//
// A group forgets its keys with its last member, so the replicas record those that they agree on as a
// job, which every state version can store. A second job records that IDs are mapped to them, which a
// replica that has just started cannot know.

const (
	// disagreementGrace is how long replicas may disagree before that is reported.
	disagreementGrace = 2 * time.Second
	// changeListed is how long a change of shards with checkpoints needs attention.
	changeListed = time.Hour
	// recordInterval is the longest time until a record that was refused or evicted is written again.
	recordInterval = time.Minute
	// recordTimeout limits one attempt.
	recordTimeout = 2 * time.Second

	// outcomeResharded marks the record of a change that affected checkpoints. It is stored.
	outcomeResharded = "resharded"

	disagreementSummary = "replicas disagree about the shards of the group, and refuse requests for the IDs that would move"
	changeSummary       = "the shards of the group have changed, but its checkpoints were written for the previous ones"
	changeAdvice        = "IDs that have moved do not find their state; restore the previous keys, or reshard as in docs/groups.md"
)

func recordKey(group string) string { return "miw/group/" + group + "/keys" }

// hashedRecordKey is stored, so it must not change.
func hashedRecordKey(group string) string { return "miw/group/" + group + "/keyfor" }

// lastRecord returns the record whose Detail names the keys last agreed on, or nil.
func lastRecord(v *fsm.View, group string) (last *fsm.JobRun) {
	if job, ok := v.Job(recordKey(group)); ok {
		for run := range job.Recent() {
			last = run
		}
	}
	return last
}

// record stores the keys on which the replicas agree, and warns if checkpoints were written for others.
func (g *Group) record(ctx context.Context, keys *Keys) {
	v := g.r.c.View()
	if here, recorded := g.isHashed(v); here && !recorded {
		g.submit(ctx, &fsm.RecordJob{Key: hashedRecordKey(g.name), InstanceId: g.r.c.InstanceID()})
	}
	last := lastRecord(v, g.name)
	if last != nil && last.Detail == keys.name {
		return
	}
	op := &fsm.RecordJob{Key: recordKey(g.name), InstanceId: g.r.c.InstanceID(), Detail: keys.name}
	prefix := fsm.WorkloadKey(g.name, "")
	for c := range v.Checkpoints(prefix, "") {
		// Release 0.3.0 keeps no record, so only the checkpoint of a removed shard shows a change.
		_, err := strconv.Atoi(strings.TrimPrefix(c.Key, prefix))
		if c.Value != nil && (last != nil || keys.numbered && err == nil && !keys.has(c.Key)) {
			op.Outcome = outcomeResharded
			previous := "unknown"
			if last != nil {
				previous = last.Detail
			}
			g.r.log.Warn(changeSummary+": "+changeAdvice, "group", g.name, "from", previous, "to", keys.name)
			break
		}
	}
	g.submit(ctx, op)
}

func (g *Group) submit(ctx context.Context, op *fsm.RecordJob) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	_, _ = g.r.c.Submit(ctx, op) // Run tries again while the state lacks the record
}

// isHashed reports whether this replica maps IDs to the keys, and whether v records that any does.
func (g *Group) isHashed(v *fsm.View) (here, recorded bool) {
	_, recorded = v.Job(hashedRecordKey(g.name))
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.hashed, recorded
}

// findings is the Group's attention.Source.
func (g *Group) findings(f attention.Facts) []attention.Finding {
	if here, recorded := g.isHashed(f.View); !here && !recorded {
		return nil // the keys may keep their meaning, as the numbers of partitions do
	}
	if a := g.agreement.Load(); len(a.others) > 0 && time.Since(a.since) >= disagreementGrace {
		return []attention.Finding{attention.Failed(g.name, disagreementSummary, a.describe(), 0)}
	}
	if r := lastRecord(f.View, g.name); r != nil && r.Outcome == outcomeResharded && f.Now.Sub(time.Unix(0, r.At)).Abs() < changeListed {
		return []attention.Finding{attention.Failed(g.name, changeSummary, changeAdvice, r.At)}
	}
	return nil
}
