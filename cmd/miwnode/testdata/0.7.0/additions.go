package main

import (
	"crypto/sha256"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

func init() {
	additions = append(additions, writer.addLoads, writer.addZoneChange, writer.addLostSession, writer.addCrashHold)
}

// addLoads creates a group with measured loads, and then replaces a workload by a difference.
func (w writer) addLoads(part, session string) {
	group := part + "-loads"
	catalog := func(last string) (string, []*fsm.PutCatalog) {
		specs := []fsm.Spec{{Key: last, Weight: 1}}
		for _, key := range []string{"bursty", "idle", "steady", "unmeasured"} {
			specs = append(specs, fsm.Spec{Key: key, Weight: 1})
		}
		hash, parts, err := fsm.NewCatalog(specs)
		check(err)
		return hash, parts
	}
	settings := &fsmpb.GroupSettings{Assigner: "balanced"}
	first, parts := catalog("removed")
	w.do(parts[0])
	w.do(&fsm.PutGroup{Group: group, CatalogHash: first, Settings: settings})
	w.do(&fsm.JoinGroup{Group: group, SessionId: session, All: true})

	loads := []*fsmpb.LoadReport{{Workload: "bursty", Rate: 0.25, BurstyFor: 600}, {Workload: "idle"}, {Workload: "steady", Rate: 12.5}}
	for _, load := range loads {
		w.do(&fsm.MoveWorkload{Group: group, Workload: load.Workload, ToInstance: part + "-a"})
		l, _ := w.View().Lease(fsm.WorkloadKey(group, load.Workload))
		load.Token = l.Token
	}
	w.do(&fsm.ReportLoads{Group: group, SessionId: session, Loads: loads})

	second, parts := catalog("added")
	base, _ := w.View().Catalog(first)
	w.do(base.Patch(parts))
	w.do(&fsm.PutGroup{Group: group, CatalogHash: second, Settings: settings})
}

// addZoneChange creates a schedule that has failed in one zone, and has another zone now.
func (w writer) addZoneChange(part, session string) {
	name := part + "-zone"
	schedules = append(schedules, fsm.Spec{Key: name, Weight: 1})
	hash, parts, err := fsm.NewCatalog(schedules)
	check(err)
	w.do(parts[0])
	w.do(&fsm.PutGroup{Group: fsm.SchedulesGroup, CatalogHash: hash, Settings: &fsmpb.GroupSettings{Assigner: "balanced"}})
	w.do(&fsm.JoinGroup{Group: fsm.SchedulesGroup, SessionId: session, Keys: []string{part, part + "-retry", name}})
	w.do(&fsm.MoveWorkload{Group: fsm.SchedulesGroup, Workload: name, ToInstance: part + "-a"})
	l, _ := w.View().Lease(fsm.WorkloadKey(fsm.SchedulesGroup, name))

	const hour = 3600
	due := time.Now().Truncate(time.Hour).Unix()
	w.do(&fsm.DefineSchedule{Name: name, Token: l.Token, Expression: "@hourly", Zone: "Europe/Paris", Since: due - hour})
	w.do(&fsm.ClaimSchedule{Name: name, Token: l.Token, Kind: fsmpb.ClaimKind_CLAIM_KIND_DUE, Cursor: due - hour, Due: due})
	w.do(&fsm.RecordJob{Key: l.Key, LeaseKey: l.Key, Token: l.Token, Outcome: fsm.OutcomeFailed, RetryAfterMs: hour * 1000})
	w.do(&fsm.DefineSchedule{Name: name, Token: l.Token, Expression: "@hourly", Zone: "Asia/Tokyo", Since: due})
}

// openReplica opens the session of one start of a node.
func (w writer) openReplica(name string, boot uint64, ttl time.Duration) (session string) {
	instance := fmt.Sprint(name, "-", boot)
	sum := sha256.Sum256([]byte(instance))
	return w.do(&fsm.OpenSession{
		SessionId: fmt.Sprintf("%x", sum[:16]), TtlMs: ttl.Milliseconds(), Name: name,
		InstanceId: instance, NodeId: name, Boot: boot, Nonce: "nonce",
	}).SessionId
}

var replicas = map[string]string{} // sessions by name

// addLostSession creates a singleton whose first holder has lost its session. The second replica holds
// it now. The third has other work but is next in turn, and the first waits again in a new session.
func (w writer) addLostSession(part, _ string) {
	// Only a waiter that is a second older than the lost session's TTL gets a turn. A wait in a later part
	// would leave time for a snapshot.
	if part == "snapshot" {
		for _, part := range []string{"snapshot", "log", "journal"} {
			for _, replica := range []string{"-next", "-busy"} {
				replicas[part+replica] = w.openReplica(part+replica, 1, time.Minute)
			}
		}
		time.Sleep(fsm.MinSessionTTL + 2*time.Second)
	}
	acquire := func(replica, key string) (token uint64) {
		return w.do(&fsm.Acquire{Key: part + key, SessionId: replicas[part+replica], Holder: "runner-spread-1", Wait: true}).Token
	}
	lost := w.openReplica(part+"-lost", 1, fsm.MinSessionTTL)
	replicas[part+"-lost"] = lost
	token := acquire("-lost", "-turns")
	acquire("-next", "-turns")
	acquire("-busy", "-turns-other")
	acquire("-busy", "-turns")
	w.do(&fsm.Release{Key: part + "-turns", Token: token, SessionId: lost, SessionLost: true})
	w.do(&fsm.CloseSession{SessionId: lost, Reason: fsm.CloseClosed})
	replicas[part+"-lost"] = w.openReplica(part+"-lost", 2, time.Minute)
	acquire("-lost", "-turns")
}

// addCrashHold lets a workload kill three nodes, each of which restarts. A cluster has only one
// search, so the parts share it.
func (w writer) addCrashHold(part, _ string) {
	const group, workload = "crashing", "culprit"
	hash, parts, err := fsm.NewCatalog([]fsm.Spec{{Key: workload, Weight: 1}})
	check(err)
	w.do(parts[0])
	w.do(&fsm.PutGroup{Group: group, CatalogHash: hash, Settings: &fsmpb.GroupSettings{Assigner: "balanced"}})
	for _, victim := range map[string][]string{"snapshot": {"victim-a", "victim-b"}, "log": {"victim-c"}}[part] {
		session := w.openReplica(victim, 1, time.Minute)
		w.do(&fsm.JoinGroup{Group: group, SessionId: session, All: true})
		w.do(&fsm.MoveWorkload{Group: group, Workload: workload, ToInstance: victim + "-1"})
		w.do(&fsm.CloseSession{SessionId: session, Reason: fsm.CloseCrashed})
		w.openReplica(victim, 2, time.Minute)
	}
}
