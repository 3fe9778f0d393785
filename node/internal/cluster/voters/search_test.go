package voters

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

var searchSize = flag.Int("members", 0, "the number of members in TestSearch, at most 7 (default: by scenario)")

// TestSearch visits every state that the model can reach under the real rules, and checks the
// properties in ../reconcile/DESIGN.md. It reports the shortest path to each kind of fault.
// Every scenario runs with and without replicas that have a pending Once.
func TestSearch(t *testing.T) {
	testenv.SkipSlow(t)
	for _, tt := range []struct {
		name string
		size int // unless -members or -short is given
		scenario
	}{
		{"ephemeral", 7, scenario{target: 5, expect: 3, ephemeral: true, downFor: 3 * time.Second}},
		{"ephemeral_expect_1", 5, scenario{target: 5, expect: 1, ephemeral: true}},
		{"ephemeral_expect_5", 7, scenario{target: 5, expect: 5, ephemeral: true}},
		{"ephemeral_expect_7", 7, scenario{target: 7, expect: 7, ephemeral: true}},
		{"ephemeral_min_5", 7, scenario{target: 5, expect: 3, minVoters: 5, ephemeral: true}},
		{"ephemeral_zones", 5, scenario{target: 3, expect: 3, ephemeral: true, zones: "aaabbcc"}},
		{"persistent", 7, scenario{target: 5, expect: 3, downFor: 3 * time.Second}},
		{"persistent_leave", 5, scenario{target: 5, expect: 3, leave: true}},
		{"persistent_expect_4", 5, scenario{target: 5, expect: 4}},
		{"persistent_expect_5", 6, scenario{target: 5, expect: 5}},
		{"persistent_expect_6", 6, scenario{target: 7, expect: 6}},
		{"persistent_expect_7", 7, scenario{target: 7, expect: 7}},
		{"persistent_min_1", 7, scenario{target: 5, expect: 3, minVoters: 1}},
		{"persistent_min_4", 5, scenario{target: 5, expect: 3, minVoters: 4, leave: true}},
		{"persistent_min_7", 7, scenario{target: 7, expect: 3, minVoters: 7}},
		{"persistent_voters_1", 7, scenario{target: 1, expect: 1}},
		{"persistent_voters_3", 7, scenario{target: 3, expect: 3}},
		{"persistent_zones", 5, scenario{target: 5, expect: 3, zones: "aaabbcc"}},
		{"statefulset", 6, scenario{target: 5, expect: 3, statefulSet: true}},
		{"statefulset_expect_5", 5, scenario{target: 5, expect: 5, statefulSet: true}},
		{"statefulset_min_3", 5, scenario{target: 3, expect: 3, minVoters: 3, statefulSet: true}},
		{"statefulset_zones", 4, scenario{target: 3, expect: 3, statefulSet: true, zones: "aaabbcc"}},
	} {
		for _, suffix := range []string{"", "_once"} {
			c, size := tt.scenario, tt.size
			switch c.once = suffix != ""; {
			case *searchSize > 0:
				size = *searchSize
			case c.once && c.statefulSet && c.expect > 3:
				continue // millions of states at its smallest size
			case testing.Short():
				size = 3
			case c.once && (c.statefulSet || c.zones != ""):
				size = 4
			case c.once && tt.name != "ephemeral":
				size = min(size, 5)
			}
			if size < c.expect {
				continue
			}
			t.Run(tt.name+suffix, func(t *testing.T) {
				t.Parallel()
				states, faults := c.search(size)
				t.Logf("%d states of up to %d members", states, size)
				for _, fault := range slices.Sorted(maps.Keys(faults)) {
					t.Errorf("%s\n%s", fault, faults[fault])
				}
			})
		}
	}
}

// search returns the number of states, and the path to each kind of fault.
func (c scenario) search(size int) (states int, faults map[string]string) {
	type edge struct {
		from  world
		event uint16 // an index into events, so that the garbage collector does not scan the states
	}
	var events []string
	var start world
	for i := range c.expect {
		start[i] = votes | serving
	}
	seen, faults := map[world]edge{start: {}}, map[string]string{}
	for queue := []world{start}; len(queue) > 0; queue = queue[1:] {
		w := queue[0]
		next := func(to world, event string) {
			to = c.canonical(to)
			if _, ok := seen[to]; !ok {
				if !slices.Contains(events, event) {
					events = append(events, event)
				}
				seen[to], queue = edge{w, uint16(slices.Index(events, event))}, append(queue, to)
			}
		}
		c.events(w, size, next)
		if w.count(leads, nil) == 0 || w.count(changing, nil) > 0 || w.spare(replica.running) < 0 {
			continue
		}
		report := func(failed bool, fault string) {
			if !failed || faults[fault] != "" {
				return
			}
			var path []string
			for at := w; at != start; at = seen[at].from {
				path = append(path, events[seen[at].event])
			}
			slices.Reverse(path)
			change, _ := c.view(w).Plan()
			faults[fault] = fmt.Sprintf("after: %s\nstate: %v\nplan: %+v", strings.Join(path, ", "), w, change)
		}
		c.reduced = false
		c.decide(w, next, report)
		if c.reduced = true; w.count(votes, nil) < 3 {
			c.decide(w, next, report)
		}
	}
	return len(seen), faults
}

type reporter func(failed bool, fault string)

// owesTolerance reports whether three replicas that may vote are running, and the settings let the
// cluster lose one without depending on a pending Once.
func (c scenario) owesTolerance(w world) bool {
	mayVote := min(w.count(0, replica.stays), 2*w.count(0, replica.established)-1, c.target)
	return mayVote >= 3 && mayVote-1 > c.minVoters/2 && w.count(0, replica.established) > c.minVoters/2
}

// dependsOnOnce reports whether the quorum would end with the replicas that have a pending Once,
// although the settings let the others have it.
func (c scenario) dependsOnOnce(w world) bool {
	return w.count(0, replica.established) > c.minVoters/2 && w.spare(replica.old) < 0 &&
		w.count(votes|migrating, replica.stays) > 0
}

// missing returns the number of stopped members that might vote if the voters had not been reduced.
func (c scenario) missing(w world) int {
	if !c.reduced || c.floor() < 3 || w.count(votes, nil) >= 3 {
		return 0
	}
	return w.count(0, func(r replica) bool { return !r.is(votes) && !r.is(removing) && !r.stays() })
}

// lacksThirdVoter reports whether the return of a missing member would not restore the quorum after
// a deploy deletes a replica other than r.
func (c scenario) lacksThirdVoter(w world, r replica) bool {
	heldBack := c.ephemeral && c.expect == 1 && w.count(votes, nil) == 1
	return (c.missing(w) == 1 || c.thirdUnknown(w)) && !heldBack && w.count(0, replica.running) == 2 && w.count(0, replica.established) == 2 &&
		!(r.is(votes) && w.count(votes, nil) == 1)
}

// thirdUnknown reports whether only the user can tell which member should be the third voter.
func (c scenario) thirdUnknown(w world) bool {
	return c.minVoters == 0 && c.missing(w) > 1 && w.count(0, replica.stays) < 3
}

// decide checks the leader's decisions in w, and calls next with their results.
func (c scenario) decide(w world, next func(world, string), report reporter) {
	s := c.view(w)
	change, pending := s.Plan()
	if pending {
		c.checkChange(w, change, report)
		if i := slices.Index(replicaIDs, change.ID); change.Transfer || change.Kind == fsm.MemberRemoved {
			next(w.after(change), "transfer or removal")
		} else if s.Supports(change) {
			next(w.with(i, w[i]|changing), ChangeNames[change.Kind])
		}
	}
	// In a quiet state, time changes nothing.
	quiet := !pending && w.count(0, func(r replica) bool { return r.in(lagging, silent) || r.in(stopping, exited) && !r.is(waited) }) == 0
	exposed := c.owesTolerance(w) && w.spare(replica.stays) < 1
	c.checkTimeout(w, s, report)
	leavers, exits := 0, 0
	for i, r := range w {
		switch {
		case r.in(serving) && !r.is(migrating) && (exposed || quiet || c.lacksThirdVoter(w, r)):
			ready := s.JoinWait(replicaIDs[i]) == ""
			report(ready && exposed, "a replica is ready without fault tolerance")
			report(ready && c.lacksThirdVoter(w, r), "a replica is ready although a stopped third member has no vote")
			report(c.lacksThirdVoter(w, r) && c.thirdUnknown(w) && mayTimeOut(s, replicaIDs[i]), "a replica stops waiting for the third voter")
			report(!ready && quiet && (r.is(votes) || !c.thirdUnknown(w)), "a replica never becomes ready")
		case r.stays() && r.is(migrating):
			if depends := c.dependsOnOnce(w); depends || quiet {
				starts := s.JoinWait(replicaIDs[i]) == ""
				report(starts && depends, "a Once starts while the quorum depends on it")
				report(!starts && quiet, "a Once never starts")
			}
		case r.in(lagging, silent, down): // it may be running and ask before the leader has noticed
			actual := w.with(i, r.enter(serving))
			report(c.owesTolerance(actual) && actual.spare(replica.stays) < 1 && s.JoinWait(replicaIDs[i]) == "",
				"a replica is ready without fault tolerance")
		case r.in(stopping):
			if leavers++; s.ExitWait(replicaIDs[i]) == "" {
				exits++
				after := w.with(i, r.enter(exited)&^(leads|migrating))
				c.checkExit(w, after, i, report)
				next(after, "exit")
			}
		}
	}
	report(quiet && leavers > 0 && exits == 0, "a replica never exits")
	if quiet && leavers == 0 {
		report(exposed, "the cluster settles without fault tolerance")
		c.checkSettled(w, report)
	}
}

// checkTimeout checks the replicas that stop waiting to become ready or to run a Once. The replica
// itself and any number of silent voters may be running without the leader's knowledge.
func (c scenario) checkTimeout(w world, s Cluster, report reporter) {
	for i, r := range w {
		if !r.in(lagging, serving, silent, down) {
			continue
		}
		actual := w
		for j := i; j >= 0; j = slices.IndexFunc(actual[:], func(r replica) bool { return r.in(silent) }) {
			actual[j] = actual[j].enter(serving)
			if !r.is(migrating) {
				report(c.owesTolerance(actual) && actual.spare(replica.stays) < 1 && mayTimeOut(s, replicaIDs[i]),
					"a replica stops waiting without fault tolerance")
			} else if c.dependsOnOnce(actual) {
				report(mayTimeOut(s, replicaIDs[i]), "a Once stops waiting while the quorum depends on it")
				report(s.JoinWait(replicaIDs[i]) == "", "a Once starts while the quorum depends on it")
			}
		}
	}
}

func (c scenario) checkChange(w world, change Change, report reporter) {
	end, steps := w, 0
	for step, ok := change, true; ok && steps < 30; step, ok = c.view(end).Plan() {
		end, steps = end.after(step), steps+1
		for i, r := range end {
			if step.Transfer && !r.running() {
				end[i] = w[i]&^votes | r&votes // the next leader finds out in time
			}
		}
	}
	report(steps == 30, "the changes never end")

	after, r := w.after(change), w[slices.Index(replicaIDs, change.ID)]
	voters, promoted := w.count(votes, nil), change.Kind == fsm.MemberPromoted
	handover := w.count(votes, func(r replica) bool { return r.in(stopping) }) > 0
	if i := slices.Index(replicaIDs, change.Candidate); i >= 0 && change.Kind == fsm.MemberDemoted {
		next, ok := c.view(after.with(i, after[i].enter(lagging))).Plan() // it does not have the demotion yet
		report(ok && next.ID == change.ID && next.Kind == fsm.MemberPromoted, "a swap is undone before the successor catches up")
	}
	report(after.spare(replica.running) < 0, "a change costs the quorum")
	report(c.owesTolerance(w) && !r.is(votes|migrating) && w.spare(replica.stays) > 0 && after.spare(replica.stays) < 1, "a change costs fault tolerance")
	report(after.count(votes, nil) > c.target+1, "--voters is exceeded by more than a swap")
	report(w.count(removing, nil) == 0 && end.count(votes, nil) < min(voters, c.minVoters), "--min-voters is not obeyed")
	report(promoted && r.is(removing), "leave is not obeyed")
	report(promoted && !r.stays() && !c.reduced && !c.statefulSet, "a stopped member gets a vote that no Once has taken")
	report(promoted && !r.stays() && c.missing(w) > 1 && !c.statefulSet, "the leader guesses which stopped member will return")
	report(change.Kind == fsm.MemberDemoted && voters <= 3 && c.floor() >= 3 && w.count(votes|removing, nil) == 0 &&
		end.count(votes, nil) < 3 && !c.thirdUnknown(w) && !strings.Contains(change.Reason, "Once"), "the third vote is taken for good")
	third := voters == 2 && r.in(stopping) // it will not run its Once, and the quorum does not grow
	report(promoted && r.is(migrating) && !third && !handover && 2*after.count(votes|migrating, nil) >= voters+1 ||
		!handover && w.spare(replica.old) >= 0 && after.spare(replica.old) < 0, "a pending Once gets half the votes")
	report(promoted && c.ephemeral && c.expect == 1 && voters == 1 && !handover && !r.is(waited) && end.count(votes, nil) == 2,
		"a lone voter promotes a second too early")
}

func (c scenario) checkExit(w, after world, i int, report reporter) {
	ends := after.spare(replica.running) < 0
	// The quorum may end only if the floor keeps too many votes with replicas that have stopped.
	staying := after.count(0, replica.stays)
	report(ends && (staying > c.floor()/2 || c.owesTolerance(after) || c.ephemeral && staying > 0), "an exit costs the quorum")
	report(w[i].is(removing|votes) && staying > 0, "leave is not obeyed")
	report(!ends && w.spare(replica.old) >= 0 && (c.dependsOnOnce(after) || after.spare(replica.old) < 0 && after.count(0, replica.established) > c.floor()/2),
		"an exit leaves the quorum to a pending Once")
	if lowest := (world{w[0], w[1], w[2]}); c.statefulSet && lowest.count(0, replica.running) > 0 {
		majority := lowest.count(votes, nil) > w.count(votes, nil)/2
		report(ends && !majority, "the first three replicas cannot start by themselves")
		last := i < 3 && lowest.count(0, replica.running) == 1
		report(last && !majority && !w[i].is(waited), "the last of the first three replicas does not wait for a shutdown")
	}
}

func (c scenario) checkSettled(w world, report reporter) {
	voters, established := w.count(votes, nil), w.count(0, replica.established)
	report(voters > c.target, "--voters is not obeyed")
	heldBack := c.ephemeral && c.expect == 1 && established == 2 && w.count(waited, replica.stays) == 0
	report(w.count(votes, replica.stays) < min(established, c.target) && !heldBack && !c.thirdUnknown(w), "a learner is idle although a voter is missing")
	report(c.dependsOnOnce(w), "the quorum depends on a pending Once")
	room, largest := 0, 0
	for _, zone := range "abc" {
		var in world
		for i, z := range c.zones {
			if z == zone {
				in[i] = w[i]
			}
		}
		room, largest = room+min(in.count(0, replica.established), c.target/2), max(largest, in.count(votes, nil))
	}
	report(room >= c.target && largest > c.target/2, "one zone has a majority")
}
