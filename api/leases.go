package api

import (
	"errors"
	"iter"
	"net/http"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

// fewSlots is the most slots that the lookup of a key returns without waiting for its turn as a list.
const fewSlots = 8

func (c *call) leases() (any, int, error) {
	key, prefix, one, err := c.keyOrPrefix()
	if err != nil {
		return nil, 0, err
	}
	view, age, err := c.readOneOrMany(one)
	if err == nil && one && lengthOf(view.LeasesOf(key)) > fewSlots {
		view, age, err = c.read()
	}
	if err != nil {
		return nil, 0, err
	}
	resp := wire.Leases{Revision: view.Revision(), Age: age, Leases: []wire.Lease{}}
	leases := view.Leases(prefix, c.query["after"])
	if one {
		leases = leasesOf(view, key, c.query["after"])
	}
	if c.query["after"] == "" {
		resp.PausedSingletons = pausedSingletons(view, func(k string) bool { return k == key || !one && strings.HasPrefix(k, prefix) })
	}
	var size pageSize
	for l := range leases {
		if len(resp.Leases) == c.limit || size.full() {
			resp.Next = resp.Leases[len(resp.Leases)-1].Key
			break
		}
		resp.Leases = appendEntry(resp.Leases, leaseOf(view, l), &size)
	}
	return resp, http.StatusOK, nil
}

// leasesOf yields, in key order, the leases of key and of its slots whose key is greater than after.
func leasesOf(view *fsm.View, key, after string) iter.Seq[*fsm.Lease] {
	return func(yield func(*fsm.Lease) bool) {
		for l := range view.LeasesOf(key) {
			if l.Key > after && !yield(l) {
				return
			}
		}
	}
}

func leaseOf(view *fsm.View, l *fsm.Lease) wire.Lease {
	lease := wire.Lease{
		Key: l.Key, Token: l.Token, AcquiredAt: timestamp(l.AcquiredAt), AcquiredRevision: l.AcquiredRevision,
		State: l.State.String(), Waiters: view.WaiterCount(l.RequestedKey()), Limit: l.Limit(), Group: l.Group, Stuck: stuckOf(l.Stuck),
		Singleton: l.Kind().IsSingleton() && !strings.HasPrefix(l.Key, "miw/"), Once: l.Kind() == fsm.HolderOnce,
	}
	if l.HoldLeft() > 0 {
		lease.MinHold = wire.Duration(l.MinHold)
	}
	if l.Note != nil {
		lease.Successor, lease.By, lease.Reason = l.Note.To, l.Note.By, l.Note.Reason
	}
	if l.State != fsm.Barred {
		lease.Holder = &wire.Holder{Name: l.Who.Name, InstanceID: l.Who.InstanceID, NodeID: l.Who.NodeID, Who: shownHolder(l.Holder)}
		if s, ok := view.Session(l.SessionID); ok {
			lease.TTL = wire.Duration(s.TTL)
		}
	}
	return lease
}

// release releases a lease by its token.
func (c *call) release(req wire.ReleaseRequest) (any, int, error) {
	return c.proposeAndAccept(http.StatusOK, releaseCommand(req))
}

func releaseCommand(r wire.ReleaseRequest) *fsm.Release {
	return &fsm.Release{Key: r.Key, Token: r.Token, SessionId: r.SessionID, Failure: fsm.Clip(r.Failure, fsm.MaxFailureBytes)}
}

// transfer asks the holder to hand the lease to a waiter of another instance.
func (c *call) transfer(req wire.TransferRequest) (any, int, error) {
	return c.proposeAndAccept(http.StatusAccepted, &fsm.Transfer{Key: req.Key, Token: req.Token, ToInstance: req.To, By: req.By, Reason: req.Reason})
}

// revoke takes a lease from its holder, which must stop before its TTL runs out. On a key that
// is barred by a minimum hold, it ends the hold.
func (c *call) revoke(req wire.RevokeRequest) (any, int, error) {
	return c.proposeAndAccept(http.StatusAccepted, &fsm.Revoke{Key: req.Key, Token: req.Token, Reason: req.Reason, By: req.By})
}

func (c *call) proposeAndAccept(status int, op fsm.Op) (any, int, error) {
	res, err := c.propose(op)
	if err != nil {
		return nil, 0, err
	}
	return wire.Accepted{Revision: res.GetRevision()}, status, nil
}

// withHolder converts the detail of a lease_held error to a Lease.
func withHolder(view *fsm.View, err error) error {
	var e *fsm.Error
	if !errors.As(err, &e) || e.Code != fsm.CodeLeaseHeld {
		return err
	}
	record, ok := e.Detail.(*fsm.LeaseRecord)
	if !ok {
		return err
	}
	return &fsm.Error{Code: e.Code, Message: e.Message, Detail: leaseOf(view, fsm.LeaseOf(record))}
}
