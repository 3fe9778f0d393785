package api

import (
	"cmp"
	"net/http"

	"github.com/miwnode/miwnode/fsm"
)

// putCheckpoint stores a value, or the mark done, under the token of the key's current grant.
func (c *call) putCheckpoint(req CheckpointRequest) (any, int, error) {
	if err := c.checkKeys(req.Key); err != nil {
		return nil, 0, err
	}
	return c.proposeAndAccept(http.StatusOK, &fsm.PutCheckpoint{Key: req.Key, Token: req.Token, Sequence: req.Sequence, Value: req.Value, Done: req.Done})
}

func (c *call) deleteCheckpoint() (any, int, error) {
	return c.proposeAndAccept(http.StatusNoContent, &fsm.DeleteCheckpoint{Key: c.query["key"]})
}

// checkpoints lists checkpoints without their values, or returns that of one key with its value.
func (c *call) checkpoints() (any, int, error) {
	key, prefix, one, err := c.keyOrPrefix()
	switch {
	case err != nil:
		return nil, 0, err
	case one && key == "":
		return nil, 0, invalid("key is empty: name a key, or omit the parameter for all")
	case one: // a new holder must not continue from an outdated value
		c.query["consistency"] = cmp.Or(c.query["consistency"], "linearizable")
	}
	if c.role == roleClient { // the role read gets no values, so it may name any key
		if err := c.checkKeys(key); err != nil {
			return nil, 0, err
		}
	}
	view, age, err := c.readOneOrMany(one)
	if err != nil {
		return nil, 0, err
	}
	// Fail as a write would, so that no work starts whose progress cannot be stored.
	if op, version := new(fsm.PutCheckpoint), view.Cluster().Version; version < fsm.Needs(op) {
		return nil, 0, fsm.Check(op, version)
	}
	resp := Checkpoints{Revision: view.Revision(), Age: age, Checkpoints: []Checkpoint{}}
	if one {
		if stored, ok := view.Checkpoint(key); ok {
			resp.Checkpoints = append(resp.Checkpoints, checkpointOf(stored))
			resp.Checkpoints[0].Value = stored.Value
		}
		return resp, http.StatusOK, nil
	}
	for stored := range view.Checkpoints(prefix, c.query["after"]) {
		if len(resp.Checkpoints) == c.limit {
			resp.Next = resp.Checkpoints[c.limit-1].Key
			break
		}
		resp.Checkpoints = append(resp.Checkpoints, checkpointOf(stored))
	}
	return resp, http.StatusOK, nil
}

// checkpointOf omits the value.
func checkpointOf(c *fsm.Checkpoint) Checkpoint {
	return Checkpoint{Key: c.Key, Size: len(c.Value), Token: c.Token, Sequence: c.Sequence, Done: c.Done, UpdatedAt: timestamp(c.At)}
}
