package main

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

// longText returns distinct text of the given size that grows sixfold in a response.
func longText(i, size int) string { return fmt.Sprintf("%07d", i) + strings.Repeat("<", size-7) }

func longestLabels() map[string]string {
	labels := map[string]string{}
	for i := range fsm.MaxLabels {
		labels[longText(i, fsm.MaxLabelKeyBytes)] = longText(i, fsm.MaxLabelValueBytes)
	}
	return labels
}

// groupWith returns a group of the most workloads.
func groupWith(labels map[string]string) (group wire.PutGroupRequest) {
	for i := range fsm.MaxWorkloads {
		group.Workloads = append(group.Workloads, wire.WorkloadRequest{Key: fmt.Sprint("w", i), Labels: labels})
	}
	return group
}

// shortLabels take the most memory for their size in a request.
func shortLabels() map[string]string {
	labels := map[string]string{}
	for i := range fsm.MaxLabels {
		labels[fmt.Sprint(i)] = "<<"
	}
	return labels
}

// stateTable describes how to fill a part of the state.
type stateTable struct {
	name    string
	callers int
	// most is the number of entries at which to stop if none is refused, and some leaves room for
	// the other tables.
	most, some int
	add        func(n *cappedNode, i int) (accepted bool)
}

var stateTables = []stateTable{
	{"sessions", 8, fsm.MaxSessions, 200, func(n *cappedNode, i int) bool { return n.openSession(i, longestLabels()) != "" }},
	{"groups", 1, fsm.MaxGroups, 1, func(n *cappedNode, i int) bool {
		return n.add("client", "PUT /v1/groups/g"+fmt.Sprint(i), groupWith(map[string]string{"l": longText(i, 790)}), nil)
	}},
	{"labels", 1, fsm.MaxGroups, 1, func(n *cappedNode, i int) bool { return n.addJoinedGroup(fmt.Sprint("labels", i), shortLabels()) }},
	{"grants", 1, fsm.MaxGroups, 1, func(n *cappedNode, i int) bool { return n.addJoinedGroup(fmt.Sprint("grants", i), nil) }},
	{"members", 32, fsm.MaxMembers, 1000, func(n *cappedNode, i int) bool {
		id := n.openSession(i, shortLabels())
		return id != "" && n.add("client", "POST /v1/groups/g/join", wire.JoinRequest{SessionID: id, Workloads: []string{fmt.Sprint("w", i%fsm.MaxWorkloads)}}, nil)
	}},
	{"jobs", 64, fsm.EventRingSize, fsm.EventRingSize / 2, func(n *cappedNode, i int) bool { // the oldest are evicted, as are events
		return n.add("client", "POST /v1/jobs/record", wire.RecordJobRequest{
			Key: longText(i/fsm.MaxJobRuns, fsm.MaxKeyBytes), Outcome: longText(i, fsm.MaxOutcomeBytes), Detail: longText(i, fsm.MaxDetailBytes),
		}, nil)
	}},
	{"history", 64, fsm.LedgerRingSize, fsm.LedgerRingSize / 3, func(n *cappedNode, i int) bool {
		var l wire.Acquired
		return n.add("client", "POST /v1/leases/acquire", n.longestAcquire(i), &l) && n.add("client", "POST /v1/leases/release",
			wire.ReleaseRequest{Key: l.Key, Token: l.Token, SessionID: n.session, Failure: longText(i, fsm.MaxFailureBytes)}, nil)
	}},
	{"stuck", 16, fsm.MaxLeases, 100, func(n *cappedNode, i int) bool { return n.addStuckLease(-i) }},
	{"checkpoints", 16, fsm.MaxLeases, 100, func(n *cappedNode, i int) bool {
		var l wire.Acquired
		return n.add("client", "POST /v1/leases/acquire", wire.AcquireRequest{Key: longText(i, 100), SessionID: n.session, Limit: 2}, &l) &&
			n.add("client", "PUT /v1/checkpoints", wire.CheckpointRequest{Key: l.Key, Token: l.Token, Sequence: 1, Value: make([]byte, fsm.MaxCheckpointBytes)}, nil)
	}},
	{"workers", 4, fsm.MaxWorkers, fsm.MaxWorkers, func(n *cappedNode, i int) bool {
		return n.add("admin", "POST /v1/workers", wire.CreateWorkerRequest{
			Name: longText(i, fsm.MaxNameBytes), Runtime: "func", Source: "f", Args: []string{longText(i, fsm.MaxWorkerArgBytes)},
		}, nil)
	}},
	{"crontabs", 1, 1, 1, (*cappedNode).addSchedules},
	{"leases", 64, fsm.MaxLeases, fsm.MaxLeases, func(n *cappedNode, i int) bool {
		return n.add("client", "POST /v1/leases/acquire", n.longestAcquire(i), nil)
	}},
}

// fill adds entries until one is refused, or count of them.
func (n *cappedNode) fill(table stateTable, count int) {
	var next atomic.Int64
	var callers sync.WaitGroup
	for range table.callers {
		callers.Go(func() {
			for {
				if i := int(next.Add(1)); i > count || !table.add(n, i) {
					return
				}
			}
		})
	}
	callers.Wait()
	n.report(fmt.Sprintf("%d entries of %s", int(next.Load())-table.callers, table.name))
}

// add makes a request that may be refused as overloaded.
func (n *cappedNode) add(role, route string, body, out any) (accepted bool) {
	status, err := n.call(role, route, body, out)
	if err != nil && status != http.StatusTooManyRequests {
		n.t.Error(err)
	}
	return err == nil
}

// openSession returns the ID of a session that is kept alive, or "" if it is refused.
func (n *cappedNode) openSession(i int, labels map[string]string) string {
	var s wire.Session
	// The name is a part of the instance ID, which has the same limit.
	req := wire.OpenSessionRequest{TTL: wire.Duration(fsm.DefaultMaxSessionTTL), Name: longText(i, 200), Labels: labels, Instance: true}
	if n.add("client", "POST /v1/sessions", req, &s) {
		n.keepAlive(s.SessionID)
	}
	return s.SessionID
}

func (n *cappedNode) addJoinedGroup(name string, labels map[string]string) bool {
	return n.add("client", "PUT /v1/groups/"+name, groupWith(labels), nil) &&
		n.add("client", "POST /v1/groups/"+name+"/join", wire.JoinRequest{SessionID: n.session}, nil)
}

// addSchedules extends the node's crontab to the most schedules.
func (n *cappedNode) addSchedules(int) bool {
	text := []byte(reportEntry(n.commandLine))
	for i := range fsm.MaxWorkloads - 1 {
		text = fmt.Appendf(text, "# name: %0128d\n0 0 1 1 * true\n", i)
	}
	n.commandLine.write("crontab", string(text))
	n.signal(syscall.SIGHUP)
	eventually(n.t, "the last schedule exists", func() bool {
		_, err := n.call("read", fmt.Sprintf("GET /v1/schedules/%0128d", fsm.MaxWorkloads-2), nil, nil)
		return err == nil
	})
	return true
}

func (n *cappedNode) addStuckLease(i int) bool {
	var l wire.Acquired
	return n.add("client", "POST /v1/leases/acquire", n.longestAcquire(i), &l) && n.add("client", "POST /v1/leases/stuck",
		map[string]any{"key": l.Key, "token": l.Token, "session_id": n.session, "detail": longText(i, fsm.MaxStuckBytes)}, nil)
}

func (n *cappedNode) longestAcquire(i int) wire.AcquireRequest {
	return wire.AcquireRequest{Key: longText(i, fsm.MaxKeyBytes), Holder: longText(i, fsm.MaxHolderBytes), SessionID: n.session}
}
