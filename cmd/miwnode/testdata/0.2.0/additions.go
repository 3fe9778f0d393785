package main

import (
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/fsm/fsmpb"
)

func init() { additions = append(additions, writer.addHolds, writer.addSchedule) }

// addHolds creates a minimum hold on a held key, on a released key and in a waiter.
func (w writer) addHolds(name, session string) {
	const hour = 3_600_000
	w.do(&fsm.Acquire{Key: name + "-hold", SessionId: session, MinHoldMs: 24 * hour})
	w.do(&fsm.Acquire{Key: name + "-hold", SessionId: session, Holder: "next", Wait: true, MinHoldMs: 2 * hour})
	token := w.do(&fsm.Acquire{Key: name + "-barred", SessionId: session, MinHoldMs: 24 * hour}).Token
	w.do(&fsm.Release{Key: name + "-barred", Token: token, SessionId: session})
	w.do(&fsm.RecordHold{Key: name + "-barred", Token: token, LeftMs: 23 * hour, Term: w.View().Cluster().LeaderTerm})
}

var schedules []fsm.Spec // so far

// addSchedule creates a schedule with a run of each outcome, an open run and a pending trigger.
func (w writer) addSchedule(name, session string) {
	schedules = append(schedules, fsm.Spec{Key: name, Weight: 1})
	hash, parts, err := fsm.NewCatalog(schedules)
	check(err)
	w.do(parts[0])
	w.do(&fsm.PutGroup{Group: fsm.SchedulesGroup, CatalogHash: hash, Settings: &fsmpb.GroupSettings{Assigner: "balanced"}})
	w.do(&fsm.JoinGroup{Group: fsm.SchedulesGroup, SessionId: session, Keys: []string{name}})
	w.do(&fsm.MoveWorkload{Group: fsm.SchedulesGroup, Workload: name, ToInstance: name + "-a"})
	l, _ := w.View().Lease(fsm.WorkloadKey(fsm.SchedulesGroup, name))

	const hour = 3600
	cursor := time.Now().Truncate(time.Hour).Unix() - 6*hour
	w.do(&fsm.DefineSchedule{Name: name, Token: l.Token, Expression: "@hourly", Zone: "Europe/Paris", Since: cursor})
	w.do(&fsm.ClaimSchedule{
		Name: name, Token: l.Token, Kind: fsmpb.ClaimKind_CLAIM_KIND_SKIP, Cursor: cursor, Due: cursor + 2*hour,
		Skipped: 2, FirstSkipped: cursor + hour, Reason: "too late",
	})
	cursor += 2 * hour
	for _, outcome := range []string{fsm.OutcomeSucceeded, fsm.OutcomeFailed, ""} {
		w.do(&fsm.ClaimSchedule{Name: name, Token: l.Token, Kind: fsmpb.ClaimKind_CLAIM_KIND_DUE, Cursor: cursor, Due: cursor + hour})
		cursor += hour
		if outcome != "" {
			w.do(&fsm.RecordJob{Key: l.Key, LeaseKey: l.Key, Token: l.Token, Outcome: outcome})
		}
	}
	w.do(&fsm.TriggerSchedule{Name: name, By: "operator"})
}
