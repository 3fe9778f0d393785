package api

import (
	"net/http"
	"slices"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/target"
	"github.com/miwnode/miwnode/internal/wire"
)

// joinGroup makes a session's instance a member of a group. The session's keep-alive responses
// list the workloads that it is granted.
func (c *call) joinGroup(req wire.JoinRequest) (any, int, error) {
	if err := c.checkGroupName(c.r.PathValue("name")); err != nil {
		return nil, 0, err
	}
	op := &fsm.JoinGroup{Group: c.r.PathValue("name"), SessionId: req.SessionID, Capacity: req.Capacity, All: req.Workloads == nil}
	if req.Workloads != nil {
		if len(req.Workloads) == 0 {
			return nil, 0, invalid("workloads is an empty list: list the workloads that the session can run, or omit the field for all")
		}
		op.Keys = slices.Sorted(slices.Values(req.Workloads))
		for i := 1; i < len(op.Keys); i++ {
			if op.Keys[i] == op.Keys[i-1] {
				return nil, 0, invalid("workloads has %q twice", op.Keys[i])
			}
		}
	}
	res, err := c.propose(op)
	if err != nil {
		return nil, 0, err
	}
	resp := wire.Joined{Revision: res.GetRevision()}
	if s, live := c.node.View().Session(req.SessionID); live {
		resp.InstanceID = s.InstanceID
	}
	return resp, http.StatusOK, nil
}

// leaveGroup removes an instance from a group. The instance must stop and release its
// workloads.
func (c *call) leaveGroup(req wire.LeaveRequest) (any, int, error) {
	return c.proposeAndAccept(http.StatusOK, &fsm.LeaveGroup{Group: c.r.PathValue("name"), SessionId: req.SessionID})
}

// deleteGroup deletes a group that has no members.
func (c *call) deleteGroup(req wire.DeleteGroupRequest) (any, int, error) {
	return c.proposeAndAccept(http.StatusOK, &fsm.DeleteGroup{Group: c.r.PathValue("name"), By: req.By})
}

// steer returns the handler for move, pin, unpin, pause or resume.
func steer(makeOp func(group string, req wire.SteerRequest, expires int64) (fsm.Op, error)) func(*call) (any, int, error) {
	return withBody(func(c *call, req wire.SteerRequest) (any, int, error) {
		expires, err := millis("expires_in", req.ExpiresIn, wire.MaxTimeout)
		if err != nil {
			return nil, 0, err
		}
		op, err := makeOp(c.r.PathValue("name"), req, expires)
		if err != nil {
			return nil, 0, err
		}
		return c.proposeAndAccept(http.StatusAccepted, op)
	})
}

func moveOp(group string, req wire.SteerRequest, _ int64) (fsm.Op, error) {
	if req.ExpiresIn != 0 {
		return nil, invalid("expires_in: a move does not expire; use pin to keep a workload on an instance")
	}
	if req.To == "" {
		return nil, errNoTarget
	}
	return &fsm.MoveWorkload{Group: group, Workload: req.Workload, ToInstance: req.To, By: req.By, Reason: req.Reason}, nil
}

func pinOp(group string, req wire.SteerRequest, expires int64) (fsm.Op, error) {
	if req.To == "" {
		return nil, errNoTarget
	}
	return &fsm.SetPin{Group: group, Workload: req.Workload, InstanceId: req.To, By: req.By, Reason: req.Reason, ExpiresInMs: expires}, nil
}

func unpinOp(group string, req wire.SteerRequest, expires int64) (fsm.Op, error) {
	if req.To != "" {
		return nil, errTarget
	}
	return &fsm.SetPin{Group: group, Workload: req.Workload, By: req.By, Reason: req.Reason, ExpiresInMs: expires}, nil
}

func pauseOp(group string, req wire.SteerRequest, expires int64) (fsm.Op, error) {
	if req.To != "" {
		return nil, errTarget
	}
	return target.Ref{Group: group, Key: req.Workload}.SetPause(true, req.By, req.Reason, expires), nil
}

func resumeOp(group string, req wire.SteerRequest, expires int64) (fsm.Op, error) {
	if req.To != "" {
		return nil, errTarget
	}
	return target.Ref{Group: group, Key: req.Workload}.SetPause(false, req.By, req.Reason, expires), nil
}

var (
	errNoTarget = invalid("to is missing: name an instance")
	errTarget   = invalid("to is only valid for move and pin")
)
