package fsm

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
)

// idempotencyTable holds the results of commands that carried an idempotency key.
type idempotencyTable struct {
	byKey tree[*idempotencyEntry]
	order []*idempotencyEntry // oldest first; shared with Views, so never modified in place
}

// idempotencyEntry is the first result for a key. It is immutable.
type idempotencyEntry struct {
	key      string
	hash     []byte
	elapsed  time.Duration // cluster.elapsed when it was applied
	revision uint64        // order: (revision, position)
	position uint32
	share    share
	cached   cachedResult
}

// expireKeys drops the entries that are older than IdempotencyWindow.
func (s *State) expireKeys() {
	k := &s.idempotency
	for len(k.order) > 0 && s.cluster.elapsed-k.order[0].elapsed >= IdempotencyWindow {
		s.usage.remove(k.order[0].cost())
		k.byKey.Delete(k.order[0].key)
		k.order = k.order[1:]
	}
}

func (k *idempotencyTable) add(e *idempotencyEntry) {
	k.byKey.Set(e.key, e)
	k.order = append(k.order, e)
}

// runOncePerKey applies a command unless its idempotency key has been used.
func (s *State) runOncePerKey(cmd *Command, r *Result) *Result {
	key := cmd.GetIdempotencyKey()
	if key == "" {
		s.run(cmd, r)
		return r
	}
	e, err := s.firstUse(cmd)
	if err != nil {
		s.refuse(r, err)
		return r
	}
	if e != nil {
		r = s.replay(&e.cached, r)
		if a := cmd.GetAcquire(); a != nil && r.Code == 0 {
			s.addReplayRef(s.acquired, a.Ask)
		}
		return r
	}
	op := OpOf(cmd)
	if err := s.checkKeyCount(op); err != nil {
		if s.hasBudget() && frees(op) {
			s.run(cmd, r)
			return r
		}
		s.refuse(r, err)
		return r
	}
	s.run(cmd, r)
	switch Code(r.Code) {
	case CodeInvalidArgument: // a malformed key or hash must not enter the table
		return r
	case CodeOverloaded: // the caller should retry
		return r
	}
	s.lastOrder++
	e = &idempotencyEntry{
		key:      strings.Clone(key),
		hash:     slices.Clone(cmd.IdempotencyHash),
		elapsed:  s.cluster.elapsed,
		revision: s.cluster.revision,
		position: s.lastOrder,
		share:    s.author,
		// r would keep the results of its whole proposal alive.
		cached: cachedResult{result: proto.CloneOf(r), acquired: s.acquired},
	}
	s.idempotency.add(e)
	s.usage.add(e.cost())
	return r
}

// firstUse returns the entry of cmd's idempotency key, or nil if the key is new.
func (s *State) firstUse(cmd *Command) (*idempotencyEntry, error) {
	e, ok := s.idempotency.byKey.Get(cmd.IdempotencyKey)
	if ok && !bytes.Equal(e.hash, cmd.IdempotencyHash) {
		return nil, Errorf(CodeInvalidArgument, "the idempotency key (in HTTP the header Idempotency-Key) was used with another body; give each new request a key of its own")
	}
	return e, nil
}

// checkKeyCount returns an error if there is no room for an idempotency key of op.
func (s *State) checkKeyCount(op Op) error {
	if n := s.usage[s.author][resultTable].records; n >= s.countLimit(MaxIdempotencyKeys, !clientsSend(op)) {
		return Errorf(CodeOverloaded, "the limit on idempotency keys has been reached (%d are stored, each for %v); retry later", n, IdempotencyWindow)
	}
	return nil
}

// frees reports whether op only gives something up. If there is no room for its idempotency key,
// it is applied without one.
func frees(op Op) bool {
	switch op.(type) {
	case *Release, *CloseSession, *LeaveGroup, *ForgetFailure:
		return true
	}
	return false
}

// clientsSend reports whether op is a routine request of programs, rather than an operator's action.
func clientsSend(op Op) bool {
	switch op.(type) {
	case *OpenSession, *Acquire, *PutGroup, *JoinGroup, *RecordJob, *RecordStuck, *PutCheckpoint:
		return true
	}
	return frees(op)
}
