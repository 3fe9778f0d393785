package api

import (
	"net/http"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

// moveSingleton asks the holder of a singleton to drain its run and hand the key to another instance.
func (c *call) moveSingleton(req wire.MoveRequest) (any, int, error) {
	if req.To == "" {
		return nil, 0, errNoTarget
	}
	op := &fsm.Transfer{Key: req.Key, Token: 1, ToInstance: req.To, By: req.By, Reason: req.Reason}
	if err := fsm.Check(op, fsm.Version); err != nil { // any token will do for this check
		return nil, 0, err
	}
	view, err := c.readSingleton(req.Key)
	if err != nil {
		return nil, 0, err
	}
	l, err := leaseToMove(view, req.Key, req.To)
	if err != nil {
		return nil, 0, err
	}
	if l.Who.InstanceID == req.To {
		return wire.Accepted{Revision: view.Revision()}, http.StatusAccepted, nil
	}
	op.Token, op.Reason = l.Token, fsm.MoveReason(req.Reason)
	return c.proposeAndAccept(http.StatusAccepted, op)
}

// leaseToMove returns the lease of the singleton, or the reason why it cannot move to the instance
// now. The state machine checks the instance itself.
func leaseToMove(view *fsm.View, key, to string) (*fsm.Lease, error) {
	var obstacle string
	switch l, taken := view.Lease(key); {
	case view.SingletonPause(key) != nil:
		obstacle = "it is paused; resume it first"
	case !taken && lengthOf(view.LeasesOf(key)) > 0:
		obstacle = "it is held in slots; miwnode revoke KEY#SLOT frees one for the next waiter"
	case !taken || l.State == fsm.Barred:
		obstacle = "it is not running; miwnode why shows the cause"
	case l.State == fsm.Revoked, l.State == fsm.Transferring && l.Who.InstanceID == to:
		obstacle = "its run is already stopping; try again when it has a new owner"
	default:
		return l, nil
	}
	return nil, fsm.Errorf(fsm.CodeWrongState, "the singleton %q cannot be moved: %s", key, obstacle)
}
