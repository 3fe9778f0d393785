package target

import (
	"errors"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// CheckSingleton returns an error if key is not that of a singleton. awaitedOnce reports that it is
// a pending Once of this node, which the state may not show as such.
func CheckSingleton(v *fsm.View, key string, awaitedOnce bool) error {
	if awaitedOnce && v.SingletonPause(key) == nil {
		return fsm.Errorf(fsm.CodeWrongState, "%q is not a singleton: %s", key, fsm.OnceAdvice)
	}
	return v.CheckSingleton(key)
}

// ForPause resolves the name in a pause or a resume: a workload, or else a worker, or else a
// singleton. awaitedOnce is as in [CheckSingleton].
func ForPause(v *fsm.View, name string, paused, awaitedOnce bool) (Ref, error) {
	r, err := Workload(name, func(key string) (groups []string, _ error) {
		for g := range v.Groups() {
			if _, wanted := g.Wanted(key); wanted {
				groups = append(groups, g.Name)
			}
		}
		return groups, nil
	})
	if err != nil || r.Group != "" {
		return r, err
	}
	word := strings.TrimPrefix(name, fsm.WorkersGroup+"/")
	switch found := MatchWorkers(word, slices.Collect(v.Workers("")), func(w *fsm.Worker) (string, string) { return w.ID, w.Name }); {
	case len(found) > 1:
		var ids []string
		for _, w := range found {
			ids = append(ids, w.ID)
		}
		return Ref{}, AmbiguousWorker(word, ids)
	case len(found) == 1 && paused && !found[0].Wanted(): // it keeps its pause, so it can be resumed
		return Ref{}, IdleWorker(name, found[0].State.String(), "pause")
	case len(found) == 1:
		return Ref{fsm.WorkersGroup, found[0].ID}, nil
	}
	if err = CheckSingleton(v, name, awaitedOnce); errors.Is(err, fsm.ErrNotFound) {
		err = Unknown(name)
	}
	return Ref{Key: name}, err
}
