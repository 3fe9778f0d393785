package coordtest

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/propose"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/transport"
)

// Fault is a fault injected into one command or keep-alive.
type Fault uint8

// Values of Fault.
const (
	None      Fault = iota
	Drop            // lost; sent again when the faults change, or fsm.ErrNoQuorum when ctx is done
	LoseReply       // applied; the response arrives when the faults change, or fsm.ErrUncertain when ctx is done
	Refuse          // not applied; fsm.ErrNoQuorum at once
	Doubt           // not applied; fsm.ErrUncertain at once
	DoubtDone       // applied; fsm.ErrUncertain at once
)

// Op is one command.
type Op = fsm.Op

// Kind returns the name of the command's type.
func Kind(op Op) string { return strings.TrimPrefix(fmt.Sprintf("%T", op), "*fsmpb.") }

// Fault sets the function that chooses a fault for each command. Nil means no faults.
func (i *Instance) Fault(f func(op Op) Fault) { i.changeFaults(func() { i.fault = f }) }

// FaultKeepAlives sets the function that chooses a fault for each keep-alive. Nil means no
// faults.
func (i *Instance) FaultKeepAlives(f func() Fault) { i.changeFaults(func() { i.keepAliveFault = f }) }

func (i *Instance) changeFaults(change func()) {
	i.mu.Lock()
	defer i.mu.Unlock()
	change()
	close(i.changed)
	i.changed = make(chan struct{})
}

// Calls returns how many commands of a kind were submitted, such as "Acquire" or "Release".
func (i *Instance) Calls(kind string) int {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.calls[kind]
}

// Submit implements coord.Cluster.
func (i *Instance) Submit(ctx context.Context, op Op) (res *fsm.Result, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(i.life, cancel)()
	i.mu.Lock()
	i.calls[Kind(op)]++
	i.mu.Unlock()
	if err := fsm.Check(op, fsm.Version); err != nil {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, timedOut(ctx, fsm.CodeNoQuorum, "the command was not sent")
	}
	choose := func() Fault {
		if i.fault == nil {
			return None
		}
		return i.fault(op)
	}
	err = i.send(ctx, choose, func() error {
		if err := i.reachLeader(ctx); err != nil {
			return err
		}
		res = i.w.commit(op)[0]
		return nil
	})
	if err != nil {
		return nil, err
	}
	if i.delay(ctx) != nil || i.node.Machine.Wait(ctx, res.Revision) != nil {
		return nil, timedOut(ctx, fsm.CodeUncertain, "no response in time")
	}
	return res, nil
}

// send calls deliver under the fault that choose returns. It calls choose with i.mu held.
func (i *Instance) send(ctx context.Context, choose func() Fault, deliver func() error) error {
	for {
		i.mu.Lock()
		fault, changed := choose(), i.changed
		i.mu.Unlock()
		switch fault {
		case Drop:
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				return timedOut(ctx, fsm.CodeNoQuorum, "no response in time")
			}
		case Refuse:
			return fsm.Errorf(fsm.CodeNoQuorum, "injected fault: refused")
		case Doubt:
			return fsm.Errorf(fsm.CodeUncertain, "injected fault: not applied")
		}
		if err := deliver(); err != nil {
			return err
		}
		switch fault {
		case LoseReply:
			select {
			case <-changed: // the retry gets the cached result
			case <-ctx.Done():
				return timedOut(ctx, fsm.CodeUncertain, "no response in time")
			}
		case DoubtDone:
			return fsm.Errorf(fsm.CodeUncertain, "injected fault: applied")
		}
		return nil
	}
}

// faultyLink carries the commands and calls of an instance's lease.Holder.
type faultyLink struct{ i *Instance }

func (l faultyLink) Propose(ctx context.Context, op Op, _ ...propose.Option) (*fsm.Result, error) {
	if _, times := op.(*fsm.RecordRuns); times {
		return &fsm.Result{}, nil
	}
	return l.i.Submit(ctx, op)
}

func (faultyLink) CommitAsLeader(context.Context, uint64, ...Op) ([]*fsm.Result, error) {
	return nil, protocol.NotLeaderError()
}

func (l faultyLink) Call(ctx context.Context, nodeID string, m transport.Method, req, resp proto.Message) error {
	choose := func() Fault {
		if l.i.keepAliveFault == nil || m != protocol.MethodKeepAlive {
			return None
		}
		return l.i.keepAliveFault()
	}
	return l.i.send(ctx, choose, func() error { return l.i.node.Call(ctx, nodeID, m, req, resp) })
}

// awaitLink returns a channel that is closed while the link is up.
func (i *Instance) awaitLink() <-chan struct{} {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.linked
}

// reachLeader waits until the leader is reachable and has a quorum, and then for the latency.
func (i *Instance) reachLeader(ctx context.Context) error {
	for {
		for _, up := range []<-chan struct{}{i.awaitLink(), i.w.awaitQuorum()} {
			if syncutil.IsClosed(up) {
				continue
			}
			select {
			case <-up:
			case <-ctx.Done():
				return timedOut(ctx, fsm.CodeNoQuorum, "no leader was reached in time")
			case <-i.life.Done():
				return fsm.Errorf(fsm.CodeNoQuorum, "the process is dead")
			}
		}
		if i.delay(ctx) != nil {
			return timedOut(ctx, fsm.CodeNoQuorum, "not sent in time")
		}
		if syncutil.IsClosed(i.awaitLink()) && i.w.hasQuorum() {
			return nil
		}
	}
}

// delay waits for the one-way latency.
func (i *Instance) delay(ctx context.Context) error {
	if i.w.cluster.Delay <= 0 {
		return nil
	}
	return syncutil.Sleep(ctx, i.w.cluster.Delay)
}

// timedOut returns an error with the given code. Like a node's, it also matches the cause of
// ctx if ctx is done.
func timedOut(ctx context.Context, code fsm.Code, message string) error {
	err := fsm.Errorf(code, "%s", message)
	if ctx.Err() == nil {
		return err
	}
	return fmt.Errorf("%w: %w", err, context.Cause(ctx))
}
