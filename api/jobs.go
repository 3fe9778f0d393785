package api

import (
	"cmp"
	"net/http"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

// recordJob records one execution. A record with a token is accepted only while the lease is
// held under that token. A record without one is attributed to this node's instance.
func (c *call) recordJob(req wire.RecordJobRequest) (any, int, error) {
	if err := c.checkKeys(req.Key, req.LeaseKey); err != nil {
		return nil, 0, err
	}
	op := &fsm.RecordJob{
		Key: req.Key, LeaseKey: req.LeaseKey, Token: req.Token,
		Outcome: fsm.Clip(req.Outcome, fsm.MaxOutcomeBytes), Detail: fsm.ClipLines(req.Detail, fsm.MaxDetailBytes),
	}
	if req.Token == 0 {
		op.InstanceId = c.node.Status().InstanceID
	}
	res, err := c.propose(op)
	if err != nil {
		return nil, 0, err
	}
	return wire.JobRecorded{Revision: res.GetRevision(), Total: res.GetTotal()}, http.StatusOK, nil
}

// jobs lists job records. With ?key=, it always returns a record, even for a job that never
// ran.
func (c *call) jobs() (any, int, error) {
	key, prefix, one, err := c.keyOrPrefix()
	switch {
	case err != nil:
		return nil, 0, err
	case one && key == "":
		return nil, 0, invalid("key is empty: name a job, or omit the parameter for all")
	}
	view, age, err := c.readOneOrMany(one)
	if err != nil {
		return nil, 0, err
	}
	resp := wire.Jobs{Revision: view.Revision(), Age: age, Jobs: []wire.Job{}}
	if one {
		job := wire.Job{Key: key, Recent: []wire.JobRun{}}
		if j, ok := view.Job(key); ok {
			job = jobOf(j)
		}
		resp.Jobs = append(resp.Jobs, job)
		return resp, http.StatusOK, nil
	}
	var size pageSize
	for j := range view.Jobs(prefix, c.query["after"]) {
		if len(resp.Jobs) == c.limit || size.full() {
			resp.Next = resp.Jobs[len(resp.Jobs)-1].Key
			break
		}
		resp.Jobs = appendEntry(resp.Jobs, jobOf(j), &size)
	}
	return resp, http.StatusOK, nil
}

func jobOf(j *fsm.Job) wire.Job {
	job := wire.Job{
		Key: j.Key, Total: j.Total, Owner: cmp.Or(j.Owner.InstanceID, j.Owner.Name), NodeID: j.Owner.NodeID,
		LastAt: timestamp(j.LastAt), Recent: []wire.JobRun{},
	}
	for r := range j.Recent() {
		job.Recent = append(job.Recent, jobRunOf(r))
	}
	return job
}

func jobRunOf(r *fsm.JobRun) wire.JobRun {
	s := r.Scheduled
	return wire.JobRun{
		At: timestamp(r.At), EndedAt: timestamp(r.EndedAt), Token: r.Token, LeaseKey: r.LeaseKey,
		InstanceID: r.Who.InstanceID, NodeID: r.Who.NodeID, Name: r.Who.Name, Outcome: r.Outcome, Detail: r.Detail,
		Due: dueOf(s), Attempt: s.GetAttempt(), Manual: s.GetManual(), Skipped: s.GetSkipped(), FirstSkipped: dueTime(s.GetFirstSkipped()),
	}
}
