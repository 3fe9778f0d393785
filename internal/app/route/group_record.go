package route

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// This file keeps a replica from serving IDs whose checkpoints were written for other shards.
//
// A group forgets its keys with its last member, so the replicas record those that they agree on as a
// job. A second job records that IDs have been mapped to them. It makes no replica's group hashed, and
// only protects the first record from a replica that has yet to map its first ID.

const (
	// recordInterval is the longest time until a record that was refused or evicted is written again.
	recordInterval = time.Minute
	// recordTimeout limits one attempt.
	recordTimeout = 2 * time.Second
	// checkpointInterval is how often a replica looks for checkpoints while its shards are not recorded.
	checkpointInterval = time.Second
)

// ErrResharded reports shards that differ from those for which a group's checkpoints were written.
var ErrResharded = errors.New("IDs would lose their state")

// These keys are stored, so they must not change.
func recordKey(group string) string       { return "miw/group/" + group + "/keys" }
func hashedRecordKey(group string) string { return "miw/group/" + group + "/keyfor" }

// recordedKeys returns the name of the shards that were last agreed on, or "" if there are none.
func recordedKeys(v *fsm.View, group string) (name string) {
	if job, ok := v.Job(recordKey(group)); ok {
		for run := range job.Recent() {
			name = run.Detail
		}
	}
	return name
}

func isRecorded(v *fsm.View, group string, keys *Keys) bool {
	return recordedKeys(v, group) == keys.name
}

// The values of Group.admitted that are not tokens.
const (
	notAdmitted     = 0 // every checkpoint counts
	admittedForGood = 1 // none does
)

// checkShards returns an error if the group has checkpoints for other shards than keys.
//
// admitted is the first token after keys have passed this check. The checkpoints of later grants do
// not count, because the new shards write them before they are recorded.
func checkShards(v *fsm.View, group string, keys *Keys, admitted uint64) error {
	recorded := recordedKeys(v, group)
	if recorded == "" || recorded == keys.name || len(keys.leaseKeys) == 0 {
		return nil
	}
	for c := range v.Checkpoints(fsm.WorkloadKey(group, ""), "") {
		if earlier := admitted == notAdmitted || c.Token < admitted; earlier && c.Value != nil {
			return fmt.Errorf(`group %q has checkpoints for %s, so with %s %w; restore the previous shards, or follow "Change the number of shards" in docs/groups.md`,
				group, recorded, keys.name, ErrResharded)
		}
	}
	return nil
}

// admit withholds the keys of a hashed group until they have passed checkShards on a current state, and
// whenever they fail it. It returns that failure. g.mu must be held.
func (g *Group) admit(v *fsm.View) (resharded error) {
	if !g.hashed.Load() {
		return nil
	}
	if g.running {
		resharded = checkShards(v, g.name, g.own, g.admitted)
	}
	withhold := !g.running || resharded != nil
	if withhold {
		g.admitted = notAdmitted
	} else if g.admitted == notAdmitted {
		g.admitted = v.LastToken() + 1
	}
	switch {
	case withhold && !g.withheld:
		g.queued = g.leave
	case !withhold && g.withheld:
		g.queued = g.wanted
	}
	g.withheld = withhold
	return resharded
}

// ProbeErr returns an error if this replica serves none of the group because its shards have changed.
func (g *Group) ProbeErr() error {
	if !g.hashed.Load() {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	err := checkShards(g.r.c.View(), g.name, g.own, g.admitted)
	if len(g.own.leaseKeys) == 0 {
		err = g.refused // it has no previous shards to continue with
	}
	if err != nil {
		return fsm.Errorf(fsm.CodeNotReady, "%v", err)
	}
	return nil
}

// record brings the stored records up to date.
func (g *Group) record(ctx context.Context, a *agreement) {
	v, hashed := g.r.c.View(), g.hashed.Load()
	_, everHashed := v.Job(hashedRecordKey(g.name))
	agreed := a.established && len(a.others) == 0
	if agreed && hashed && !everHashed {
		g.submit(ctx, hashedRecordKey(g.name), "")
	}
	switch recorded := recordedKeys(v, g.name); {
	case recorded == a.own.name || len(a.own.leaseKeys) == 0:
	case g.onlyNamed():
		// The keys may now change freely. Erase the record, so that it does not refuse a rollback to ByHash.
		if recorded != "" {
			g.submit(ctx, recordKey(g.name), "")
		}
	case !agreed:
	case hashed || !everHashed || checkShards(v, g.name, a.own, notAdmitted) == nil:
		g.submit(ctx, recordKey(g.name), a.own.name)
	}
}

func (g *Group) submit(ctx context.Context, key, detail string) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	_, _ = g.r.c.Submit(ctx, &fsm.RecordJob{Key: key, InstanceId: g.r.c.InstanceID(), Detail: detail}) // Run tries again while the state lacks the record
}
