package main

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/miwnode/miwnode/artifact"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/fsm/fsmpb"
)

func init() {
	additions = append(additions, writer.addReloads, writer.addPauses, writer.addPurposes, writer.addPlan, writer.pad)
}

// addReloads creates three workers whose run has failed. One is reloaded with new settings, one is
// still loading with them, and one is stopped.
func (w writer) addReloads(name, session string) {
	w.do(&fsm.JoinGroup{Group: fsm.WorkersGroup, SessionId: session, Runtimes: []string{"exec"}})
	store := must(artifact.Open(filepath.Join(w.DataDir(), "artifacts")))
	// fail creates a worker and fails its run. load completes a load of the worker.
	fail := func(suffix string) (id string, load func()) {
		digest, size, err := store.Put(strings.NewReader("#!/bin/sh\necho "+name+"-"+suffix+"\n"), 1024)
		check(err)
		sum := fmt.Sprintf("%x", digest[:])
		id = "w" + name + suffix + strings.Repeat("a", 26-len(name+suffix))
		w.do(&fsm.CreateWorker{
			WorkerId: id, Name: name + "-" + suffix, Runtime: "exec", Source: "sha256:" + sum, Start: true, Restart: "never",
			Args: []string{"old"}, Env: fsm.LabelsOf(map[string]string{"KEPT": "1", "UNSET": "2"}), Config: []byte("1"),
		})
		token := w.do(&fsm.Acquire{Key: fsm.LoadKey(id), SessionId: session}).Token
		var attempt uint64
		load = func() {
			attempt = w.do(&fsm.BeginLoad{WorkerId: id, Token: token}).Token
			w.do(&fsm.FinishLoad{WorkerId: id, Attempt: attempt, Ok: true, Sha256: sum, Size: size, Tries: 1})
		}
		load()
		w.do(&fsm.MoveWorkload{Group: fsm.WorkersGroup, Workload: id, ToInstance: name + "-a"})
		run, _ := w.View().Lease(fsm.WorkerKey(id))
		w.do(&fsm.FinishRun{WorkerId: id, Token: run.Token, Attempt: attempt, ErrorType: "exit", Message: "exit status 1"})
		w.do(&fsm.Release{Key: run.Key, Token: run.Token, SessionId: session})
		return id, load
	}
	change := &fsmpb.WorkerSettingsChange{
		SetArgs: true, Args: []string{"new"}, Env: fsm.LabelsOf(map[string]string{"SET": "3"}), UnsetEnv: []string{"UNSET"},
		SetConfig: true, Config: []byte("2"), Restart: "always",
	}

	id, load := fail("reloaded")
	w.do(&fsm.ReloadWorker{WorkerId: id, Settings: change, By: "operator"})
	load()
	id, _ = fail("loading")
	w.do(&fsm.ReloadWorker{WorkerId: id, Settings: change, By: "operator"})
	id, _ = fail("stopped")
	w.do(&fsm.StopWorker{WorkerId: id, By: "operator"})
}

// addPauses creates a paused singleton with a waiter, one whose holder has yet to stop and whose
// pause expires, and a resumed one.
func (w writer) addPauses(name, session string) {
	acquire := func(key string) {
		w.do(&fsm.Acquire{Key: name + key, SessionId: session, Holder: "runner-1", Wait: true})
	}
	w.do(&fsm.PauseSingleton{Key: name + "-paused", Paused: true, By: "operator", Reason: "repair"})
	acquire("-paused")
	acquire("-pausing")
	w.do(&fsm.PauseSingleton{Key: name + "-pausing", Paused: true, By: "operator", ExpiresInMs: 3_600_000})
	w.do(&fsm.PauseSingleton{Key: name + "-resumed", Paused: true, By: "operator"})
	acquire("-resumed")
	w.do(&fsm.PauseSingleton{Key: name + "-resumed", By: "operator"})
}

// addPurposes creates an ended grant of a singleton, of a singleton's slot and of a Once.
func (w writer) addPurposes(name, session string) {
	for _, op := range []*fsm.Acquire{
		{Key: "purpose-" + name + "-singleton", Holder: "runner-1"},
		{Key: "purpose-" + name + "-slots", Holder: "runner-1", Limit: 2},
		{Key: "purpose-" + name + "-once", Holder: "runner-once-1"},
	} {
		op.SessionId = session
		w.do(op)
		for l := range w.View().LeasesOf(op.Key) {
			w.do(&fsm.Release{Key: l.Key, Token: l.Token, SessionId: session})
		}
	}
}

// addPlan creates a group that has accepted a plan from before its second member joined.
func (w writer) addPlan(name, session string) {
	group := name + "-planned"
	hash, parts, err := fsm.NewCatalog([]fsm.Spec{{Key: "first", Weight: 1}, {Key: "second", Weight: 1}})
	check(err)
	w.do(parts[0])
	w.do(&fsm.PutGroup{Group: group, CatalogHash: hash, Settings: &fsmpb.GroupSettings{Assigner: "balanced"}})
	w.do(&fsm.JoinGroup{Group: group, SessionId: session, All: true, Embedded: true})
	token := w.do(&fsm.Acquire{Key: fsm.PlannerKey(group), SessionId: session}).Token
	before, _ := w.View().Group(group)
	other, _ := w.View().Lease(fsm.WorkloadKey(name, "pinned"))
	w.do(&fsm.JoinGroup{Group: group, SessionId: other.SessionID, All: true})
	w.do(&fsm.PlanGroup{
		Group: group, Inputs: before.Inputs, PlannerToken: token,
		Instances: []string{name + "-a"}, Assignments: []*fsmpb.Assignment{{Workload: "first"}},
	})
}

// pad lengthens the log, so that the journal is not copied to raft.db in the middle of the last part.
func (w writer) pad(name, _ string) {
	if name == "log" {
		w.fill(journalEntries * 3 / 4)
	}
}
