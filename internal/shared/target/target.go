// Package target resolves the names by which operators refer to work, and builds the command that
// pauses or resumes it. The CLI applies these rules to responses of the API, and an App to its replica.
package target

import (
	"regexp"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// Ref identifies a workload or a singleton.
type Ref struct {
	Group string // "" for a singleton
	Key   string
}

// SetPause returns the command that pauses or resumes r. expiresInMs is 0 for no expiry.
func (r Ref) SetPause(paused bool, by, reason string, expiresInMs int64) fsm.Op {
	if r.Group == "" {
		return &fsm.PauseSingleton{Key: r.Key, Paused: paused, By: by, Reason: reason, ExpiresInMs: expiresInMs}
	}
	return &fsm.SetPause{Group: r.Group, Workload: r.Key, Paused: paused, By: by, Reason: reason, ExpiresInMs: expiresInMs}
}

// Workload returns the workload with the given name, or the zero Ref. It tries GROUP/WORKLOAD first,
// because that is never ambiguous, and then a key that only one group has. groupsWith returns the
// groups that want a key.
func Workload(name string, groupsWith func(key string) ([]string, error)) (Ref, error) {
	if group, key, full := strings.Cut(name, "/"); full {
		if groups, err := groupsWith(key); err != nil || slices.Contains(groups, group) {
			return Ref{group, key}, err
		}
	}
	groups, err := groupsWith(name)
	switch {
	case err != nil || len(groups) == 0:
		return Ref{}, err
	case len(groups) == 1:
		return Ref{groups[0], name}, nil
	}
	return Ref{}, fsm.Errorf(fsm.CodeInvalidArgument, "%q is in %d groups; use one of %s/%s", name, len(groups), strings.Join(groups, "/"+name+", "), name)
}

// Schedule returns the schedule that name refers to. Its key, schedules/NAME, is accepted unless
// another schedule has that name.
func Schedule(name string, exists func(name string) bool) string {
	if short, isKey := strings.CutPrefix(name, fsm.SchedulesGroup+"/"); isKey && short != "" && !exists(name) {
		return short
	}
	return name
}

// WorkerIDPrefix matches a worker ID, or a prefix too long to equal a name by accident:
// every ID starts with w, and seven more characters are 35 random bits.
var WorkerIDPrefix = regexp.MustCompile(`^w[a-z2-7]{7,26}$`)

// MatchWorkers returns the candidate whose ID is word, or else those with that name, or else those
// whose ID has that prefix.
func MatchWorkers[W any](word string, candidates []W, describe func(W) (id, name string)) []W {
	var named, begun []W
	for _, w := range candidates {
		switch id, name := describe(w); {
		case id == word:
			return []W{w}
		case name == word:
			named = append(named, w)
		case strings.HasPrefix(id, word) && WorkerIDPrefix.MatchString(word):
			begun = append(begun, w)
		}
	}
	if len(named) > 0 {
		return named
	}
	return begun
}

// AmbiguousWorker returns the error for a name that matches several workers.
func AmbiguousWorker(name string, ids []string) error {
	return fsm.Errorf(fsm.CodeInvalidArgument, "%q is ambiguous: it matches %s; use the full ID", name, strings.Join(ids, ", "))
}

// IdleWorker returns the error for an operation that needs a worker to be started.
func IdleWorker(name, state, verb string) error {
	return fsm.Errorf(fsm.CodeWrongState, "worker %s is %s, so there is nothing to %s; run it with miwnode worker start", name, state, verb)
}

// Unknown returns the error for a name that no workload, worker or singleton has.
func Unknown(name string) error {
	return fsm.Errorf(fsm.CodeNotFound,
		"no workload or worker is named %q, and no singleton has used that key, so no replica declares it; see miwnode groups GROUP, miwnode schedules, miwnode workers and miwnode leases", name)
}
