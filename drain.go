package miwnode

import (
	"context"
	"errors"
	"fmt"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// Drain asks all work on this replica to finish, and waits until it has released its leases, like
// "miwnode drain --wait". The replica keeps its vote and serves request locks, but takes no work
// until [App.Undrain] or a restart. Work that no other replica can take does not run meanwhile.
//
// Work that drains its own replica must pass its context, or one derived from it. Drain then does
// not wait, because it would wait for its caller. Release a lease of [App.Acquire] first.
//
// If ctx is done during the wait, the drain continues. Drain waits for Run to be called. It fails with
// [ErrWrongState] if the drain is undone during the wait, and with [ErrClosing] during a shutdown.
func (a *App) Drain(ctx context.Context) error {
	session, err := a.mark(ctx, "drain", fsm.MarkDrain)
	if err != nil || coord.InRun(ctx) {
		return err
	}
	c, held := a.svc.Cluster, 0
	err = a.await(ctx, func() bool {
		held = 0
		s, live := c.View().Session(session)
		if live {
			held = s.LeaseCount()
		}
		return held == 0 || !s.Draining()
	}, fsm.SessionTopic(session), fsm.InstanceTopic(c.InstanceID()))
	switch {
	case err != nil:
		return fmt.Errorf("the replica continues to drain, and still holds %d of its leases: %w", held, err)
	case held > 0:
		return fsm.Errorf(fsm.CodeWrongState, "the replica was undrained before it had released its leases")
	}
	return nil
}

// Undrain lets this replica take work again, whoever has drained it. It fails with [ErrClosing]
// during a shutdown.
func (a *App) Undrain(ctx context.Context) error {
	_, err := a.mark(ctx, "undrain", fsm.MarkUndrain)
	return err
}

// mark sets or clears a mark of this instance, and returns the instance's session, if it has one.
func (a *App) mark(ctx context.Context, verb string, mark fsmpb.Mark) (session string, err error) {
	c := a.svc.Cluster
	for err = a.catchUp(ctx, verb); err == nil; {
		if syncutil.IsClosed(c.Holder().Closing()) || a.svc.ShuttingDown() { // the shutdown's own mark must stay
			return "", fsm.Errorf(fsm.CodeClosing, "%s: the replica is shutting down", verb)
		}
		var res *fsm.Result
		if res, err = c.Submit(ctx, &fsm.MarkInstance{InstanceId: c.InstanceID(), Mark: mark, By: a.svc.Node.ID()}); err != nil {
			break
		}
		if err = fsm.ResultErr(res); err == nil {
			if s, live := c.View().Instance(c.InstanceID()); live {
				session = s.ID
			}
			return session, nil
		}
		if errors.Is(err, fsm.ErrNotFound) { // before the first session, or between two
			err = a.await(ctx, func() bool { _, live := c.View().Instance(c.InstanceID()); return live }, fsm.InstanceTopic(c.InstanceID()))
		}
	}
	return "", fmt.Errorf("%s: %w", verb, err)
}
