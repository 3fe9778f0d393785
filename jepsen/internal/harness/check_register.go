package harness

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// This file models each key as a lease register, which is either free or held by one holder
// under a token. Tokens only increase. If the response to an acquire is lost, the grant's
// token is unknown until a later operation reveals it.

// register is the state of one key. The zero value is a key that was never granted.
type register struct {
	held  bool
	token uint64 // 0 while held if the response to the acquire was lost
	who   string // the holder, or "" if only the grant was observed
	max   uint64 // largest token known to have been granted
}

// is reports whether the current grant can have the token named by s.
func (r register) is(token uint64, s step) bool {
	return r.held && (r.token == token || r.token == 0 && token > r.max && s.before <= r.max)
}

// freed is the register after the grant of token has ended.
func (r register) freed(token uint64) register {
	return register{max: max(r.max, token)}
}

// Operations that the checker derives from events and runs.
const (
	kindGranted Kind = "granted" // an observed grant, whichever client requested it
	kindEnded   Kind = "ended"   // the observed end of a grant
)

// step is one operation on a register.
type step struct {
	kind    Kind
	key     string
	who     string
	token   uint64 // for release, granted and ended
	outcome Outcome
	got     uint64
	// before is the largest granted token below the one named here. Tokens only increase, so
	// every legal order grants it first. Requiring that excludes no legal order and prunes the
	// search.
	before uint64
	// open marks an operation cut off before its return, which may not have happened.
	open bool
}

func (s step) String() string {
	switch s.kind {
	case KindAcquire:
		return fmt.Sprintf("%s acquires: %s %d", s.who, s.outcome, s.got)
	case KindRead:
		return fmt.Sprintf("read: %d", s.got)
	}
	return fmt.Sprintf("%s %s %d: %s", s.who, s.kind, s.token, s.outcome)
}

// next returns the possible states after s, or none if s is illegal in r.
func (r register) next(s step) []register {
	if s.open {
		s.open = false
		return append(r.next(s), r)
	}
	grant := func(token uint64) []register {
		switch {
		case !r.held && token > r.max && s.before <= r.max:
			return []register{{held: true, token: token, who: s.who, max: token}}
		case r.is(token, s) && (r.who == s.who || r.who == "" || s.who == ""):
			// The holder retries after a lost response, or a grant is observed twice.
			return []register{{held: true, token: token, who: cmp.Or(r.who, s.who), max: max(r.max, token)}}
		}
		return nil
	}
	switch s.kind {
	case KindAcquire:
		switch s.outcome {
		case OK:
			return grant(s.got)
		case Refused: // lease_held
			if r.held && (s.got == 0 || r.is(s.got, s)) {
				if s.got != 0 {
					return []register{{held: true, token: s.got, who: r.who, max: max(r.max, s.got)}}
				}
				return []register{r}
			}
			return nil
		default:
			if r.held {
				return []register{r}
			}
			return []register{r, {held: true, who: s.who, max: r.max}}
		}
	case KindRelease:
		switch s.outcome {
		case OK:
			if r.is(s.token, s) {
				return []register{r.freed(s.token)}
			}
			return nil
		case Refused: // stale_token
			if r.held && r.token == s.token {
				return nil
			}
			return []register{r}
		default:
			if r.is(s.token, s) {
				return []register{r, r.freed(s.token)}
			}
			return []register{r}
		}
	case KindRead:
		if s.got == 0 {
			if r.held {
				return nil
			}
			return []register{r}
		}
		if r.is(s.got, s) {
			return []register{{held: true, token: s.got, who: r.who, max: max(r.max, s.got)}}
		}
		return nil
	case kindGranted:
		return grant(s.token)
	case kindEnded:
		if r.is(s.token, s) {
			return []register{r.freed(s.token)}
		}
		return nil
	}
	return nil
}

// registerModel returns the porcupine model. It is nondeterministic, because a lost response
// leaves several states possible.
func registerModel() porcupine.Model {
	m := porcupine.NondeterministicModel{
		Init: func() []any { return []any{register{}} },
		Step: func(state, input, _ any) []any {
			var all []any
			for _, r := range state.(register).next(input.(step)) {
				all = append(all, r)
			}
			return all
		},
		DescribeOperation: func(input, _ any) string { return input.(step).String() },
	}
	return m.ToModel()
}

// registerSteps converts the observations of one key into operations of the model.
func registerSteps(h *History, key string) []porcupine.Operation {
	var ops []porcupine.Operation
	add := func(client int, s step, call, ret time.Duration) {
		s.key = key
		ops = append(ops, porcupine.Operation{ClientId: client, Input: s, Call: int64(call), Return: int64(ret)})
	}
	// The earliest evidence of each granted token.
	seen := map[uint64]time.Duration{}
	note := func(token uint64, at time.Duration) {
		if old, ok := seen[token]; !ok || at < old {
			seen[token] = at
		}
	}
	ended := map[uint64]time.Duration{} // first observed end
	for _, e := range h.indexed().index.events[key] {
		switch e.Type {
		case eventGranted:
			note(e.Token, e.At)
		case eventEnded:
			note(e.Token, e.At)
			if old, ok := ended[e.Token]; !ok || e.At < old {
				ended[e.Token] = e.At
			}
		}
	}
	for _, r := range h.runsOf(key) {
		if !h.unread(&r) {
			note(r.Token, r.Start)
		}
	}
	called := map[uint64]time.Duration{} // when the acquire that returned the token was called
	released := map[uint64]bool{}        // a release of the token succeeded
	for i := range h.Ops {
		o := &h.Ops[i]
		if o.Key != key {
			continue
		}
		switch {
		case o.Kind == KindAcquire && o.Outcome == OK:
			if old, ok := called[o.Got]; !ok || o.Call < old {
				called[o.Got] = o.Call
			}
			note(o.Got, o.Return)
		case o.Kind == KindRelease && o.Outcome == OK:
			released[o.Token] = true
		}
	}
	tokens := make([]uint64, 0, len(seen))
	for t := range seen {
		tokens = append(tokens, t)
	}
	slices.Sort(tokens)
	before := func(t uint64) uint64 {
		if i, _ := slices.BinarySearch(tokens, t); i > 0 {
			return tokens[i-1]
		}
		return 0
	}
	// Add client operations, except those that reveal nothing about the register.
	for i := range h.Ops {
		o := &h.Ops[i]
		if o.Key != key || o.Outcome == Failed {
			continue
		}
		if o.Outcome == Refused && !(o.Kind == KindAcquire && o.Code == "lease_held" || o.Kind == KindRelease && o.Code == "stale_token") {
			continue
		}
		switch o.Kind {
		case KindAcquire, KindRelease, KindRead:
			if o.Kind == KindRelease && o.Outcome == Uncertain {
				if _, ok := ended[o.Token]; ok {
					continue // the end was observed, and is added below with a return time
				}
			}
			add(o.Stream, step{kind: o.Kind, who: o.Who, token: o.Token, outcome: o.Outcome, got: o.Got, before: before(max(o.Got, o.Token))}, o.Call, o.Return)
		}
	}
	client := -1
	for _, t := range tokens {
		if _, ok := called[t]; ok {
			continue
		}
		// The only lower bound for the grant is the start of the recording.
		add(client, step{kind: kindGranted, token: t, outcome: OK, before: before(t)}, 0, seen[t])
		client--
		if len(h.Events) == 0 {
			// Without events, the grant may have ended at any time.
			add(client, step{kind: kindEnded, token: t, outcome: OK, before: before(t), open: true}, 0, Never)
			client--
		}
	}
	for t, at := range ended {
		if released[t] {
			continue
		}
		// A grant cannot end before it was requested.
		add(client, step{kind: kindEnded, token: t, outcome: OK, before: before(t)}, called[t], at)
		client--
	}
	// Porcupine uses client IDs only for visualization; keep them unique and non-negative.
	ids := map[int]int{}
	for i := range ops {
		id, ok := ids[ops[i].ClientId]
		if !ok {
			id = len(ids)
			ids[ops[i].ClientId] = id
		}
		ops[i].ClientId = id
	}
	return ops
}
