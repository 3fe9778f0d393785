package worker

import (
	"fmt"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// Limits on the lists in Worker.Lacks.
const (
	shownMembers  = 8
	shownRuntimes = 8
)

// lacks returns the value of Worker.Lacks: why no instance can load or run a worker that is
// waiting for one, or "".
func lacks(v *fsm.View, w Worker) string {
	src := w.Current
	switch {
	case w.State == fsm.WorkerLoading:
		if _, driven := v.Lease(fsm.LoadKey(w.ID)); driven {
			return ""
		}
		src = w.Next
	case !w.Wanted() || w.Token != 0:
		return ""
	}
	need := w.Needs(src)
	g, known := v.Group(fsm.WorkersGroup)
	if !known || g.MemberCount() == 0 {
		return fmt.Sprintf("no node runs workers; waiting for one that provides %s", need)
	}
	var have, unavailable []string
	for m, s := range g.Members() {
		name := s.NodeID
		if name == "" {
			name = s.InstanceID
		}
		switch {
		case !m.Provides(need):
			have = append(have, name+" has "+joinWords(m.Runtimes, shownRuntimes))
		case s.Draining():
			unavailable = append(unavailable, name+" is draining")
		case s.Cordoned():
			unavailable = append(unavailable, name+" is cordoned")
		default:
			return ""
		}
	}
	if len(unavailable) > 0 {
		return fmt.Sprintf("every node that provides %s is unavailable: %s", need, joinWords(unavailable, shownMembers))
	}
	// The CLI matches the prefix "no node provides": do not change it.
	return fmt.Sprintf("no node provides %s; waiting for one that does: %s", need, joinWords(have, shownMembers))
}

// joinWords formats words as "a, b and c". Words beyond the limit are only counted.
func joinWords(words []string, limit int) string {
	if more := len(words) - limit; more > 0 {
		words = append(slices.Clone(words[:limit]), fmt.Sprintf("%d more", more))
	}
	if last := len(words) - 1; last > 0 {
		return strings.Join(words[:last], ", ") + " and " + words[last]
	}
	return strings.Join(words, "")
}
