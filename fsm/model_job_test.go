package fsm_test

import (
	"cmp"
	"maps"
	"slices"

	"github.com/miwnode/miwnode/fsm"
)

type modelJob struct {
	total uint64
	owner string
	runs  []modelRun
}

type modelRun struct {
	token             uint64
	instance, outcome string
	failures          uint32
}

func (t *model) recordJob(op *fsm.RecordJob) *modelResult {
	run := modelRun{token: op.Token, instance: op.InstanceId, outcome: cmp.Or(op.Outcome, "done"), failures: op.Failure.GetCount()}
	if op.Token != 0 {
		l := t.leases[cmp.Or(op.LeaseKey, op.Key)]
		if l == nil || l.state == "barred" || l.token != op.Token {
			return refusal(fsm.CodeStaleToken)
		}
		run.instance = l.instance
	}
	if t.jobs[op.Key] == nil {
		t.jobs[op.Key] = &modelJob{}
	}
	j := t.jobs[op.Key]
	open := t.openRun(j, op.Token)
	if open != nil && run.outcome == "started" {
		t.closeRun(op.Key, open, "lost")
		open = nil
	}
	if open != nil {
		open.failures = run.failures
		t.closeRun(op.Key, open, run.outcome)
	} else {
		j.total++
		j.owner = run.instance
		j.runs = append(j.runs, run)
		j.runs = j.runs[max(0, len(j.runs)-32):]
		t.emit("job.recorded %s %d %s", op.Key, run.token, run.instance)
	}
	return &modelResult{total: j.total}
}

func (t *model) openRun(j *modelJob, token uint64) *modelRun {
	for i := range j.runs {
		if token != 0 && j.runs[i].token == token && j.runs[i].outcome == "started" {
			return &j.runs[i]
		}
	}
	return nil
}

func (t *model) closeRun(key string, r *modelRun, outcome string) {
	r.outcome, t.jobs[key].owner = outcome, r.instance
	t.emit("job.recorded %s %d %s", key, r.token, r.instance)
}

func (t *model) loseRuns(l *modelLease) {
	for _, key := range slices.Sorted(maps.Keys(t.jobs)) {
		if r := t.openRun(t.jobs[key], l.token); r != nil {
			t.closeRun(key, r, "lost")
		}
	}
}
