// Generate writes a release's data.zip to standard output. See the README.md beside that file.
// It must compile against every release.
package main

import (
	"archive/zip"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/miwnode/miwnode/artifact"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/fsm/fsmpb"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport/memnet"
)

const (
	snapshotEntries = 400
	journalEntries  = 256 // after so many, the journal is copied to raft.db
)

// additions create the state that the first release lacks. A later release's directory has a file
// that appends to them. They get the name of the part and the ID of a session.
var additions []func(w writer, name, session string)

func main() {
	root := must(os.MkdirTemp("", "fixture"))
	defer os.RemoveAll(root)
	dir := filepath.Join(root, "data")
	host := memnet.New(1).Host("n1")
	cfg := node.Config{ID: "n1", DataDir: dir, Network: host, Bind: host.IP() + ":7400", Insecure: true}
	kill, done := make(chan struct{}), make(chan error)
	node.SetSeams(&cfg, node.Seams{Kill: kill, SnapshotEntries: snapshotEntries, KernelBoot: "example"})
	w := writer{must(node.New(cfg))}
	go func() { done <- w.Run(context.Background()) }()
	<-w.Ready()

	_, snapshotTo := w.populate("snapshot")
	w.fill(snapshotEntries)
	time.Sleep(3 * time.Second) // raft checks for a snapshot every one to two seconds
	logFrom, logTo := w.populate("log")
	w.fill(journalEntries)
	journalFrom, journalTo := w.populate("journal")
	close(kill)
	<-done

	z := zip.NewWriter(os.Stdout)
	check(z.AddFS(os.DirFS(root)))
	check(w.View().Snapshot(must(z.Create("state"))))

	snapshot := must(must(raft.NewFileSnapshotStore(dir, 2, io.Discard)).List())[0].Index
	bolt := must(raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db")))
	first, last := must(bolt.FirstIndex()), must(bolt.LastIndex())
	log.Printf("snapshot at %d, raft.db %d to %d, journal to %d", snapshot, first, last, journalTo)
	if snapshotTo >= first || logFrom <= snapshot || logTo > last || journalFrom <= last {
		log.Panic("the entries are not where their names say; run again")
	}
	check(z.Close())
}

type writer struct{ *node.Node }

func (w writer) do(op fsm.Op, opts ...node.ProposeOption) *fsm.Result {
	r := must(w.Propose(context.Background(), op, opts...))
	check(fsm.ResultErr(r))
	return r
}

// fill writes n entries. The job's total shows if one is lost.
func (w writer) fill(n int) {
	for range n {
		w.do(&fsm.RecordJob{Key: "filler"})
	}
}

// populate creates every kind of state and returns the range of its entries.
func (w writer) populate(name string) (from, to uint64) {
	from = w.View().Revision() + 1
	labels := fsm.LabelsOf(map[string]string{"stored": name})
	open := func(suffix string) string {
		sum := sha256.Sum256([]byte(name + suffix))
		return w.do(&fsm.OpenSession{
			SessionId: fmt.Sprintf("%x", sum[:16]), TtlMs: 60_000, Name: name + suffix,
			InstanceId: name + suffix, Zone: "east", Labels: labels, ViaNodeId: "n1",
		}, node.WithIdempotency(name+suffix, sum[:])).SessionId
	}
	a, b, c := open("-a"), open("-b"), open("-c")
	acquire := func(key string) uint64 { return w.do(&fsm.Acquire{Key: key, SessionId: a}).Token }

	held := acquire(name + "-held")
	w.do(&fsm.Acquire{Key: name + "-held", SessionId: b, Wait: true, Ask: 7})
	w.do(&fsm.Acquire{Key: name + "-held", SessionId: c, Wait: true, Holder: "second", LockDelayMs: 5000})
	w.do(&fsm.Release{Key: name + "-released", Token: acquire(name + "-released"), SessionId: a})
	w.do(&fsm.Revoke{Key: name + "-revoked", Token: acquire(name + "-revoked"), By: "operator", Reason: "hung"})
	moving := acquire(name + "-moving")
	w.do(&fsm.Acquire{Key: name + "-moving", SessionId: b, Wait: true})
	w.do(&fsm.Transfer{Key: name + "-moving", Token: moving, ToInstance: name + "-b", By: "operator"})
	w.do(&fsm.RecordStuck{Key: name + "-moving", Token: moving, SessionId: a, Detail: "does not return"})
	w.do(&fsm.MarkInstance{InstanceId: name + "-c", Mark: fsmpb.Mark_MARK_CORDON, Reason: "repair"})
	open("-d")
	w.do(&fsm.MarkInstance{InstanceId: name + "-d", Mark: fsmpb.Mark_MARK_DRAIN, ExpiresInMs: 3_600_000})

	hash, parts, err := fsm.NewCatalog([]fsm.Spec{{Key: "failed", Weight: 1}, {Key: "paused", Weight: 1}, {Key: "pinned", Weight: 2.5, DisplayName: name}})
	check(err)
	w.do(parts[0])
	w.do(&fsm.PutGroup{Group: name, CatalogHash: hash, Settings: &fsmpb.GroupSettings{Assigner: "balanced", MaxMoves: 2}})
	w.do(&fsm.JoinGroup{Group: name, SessionId: a, All: true, Capacity: 10})
	w.do(&fsm.JoinGroup{Group: name, SessionId: b, Keys: []string{"pinned"}})
	w.do(&fsm.MoveWorkload{Group: name, Workload: "pinned", ToInstance: name + "-b"})
	w.do(&fsm.SetPin{Group: name, Workload: "pinned", InstanceId: name + "-b", Reason: "warm cache"})
	w.do(&fsm.SetPause{Group: name, Workload: "paused", Paused: true, By: "operator"})
	w.do(&fsm.MoveWorkload{Group: name, Workload: "failed", ToInstance: name + "-a"})
	failed, _ := w.View().Lease(fsm.WorkloadKey(name, "failed"))
	w.do(&fsm.Release{Key: failed.Key, Token: failed.Token, SessionId: a, Failure: "exit status 1"})

	w.do(&fsm.RecordJob{Key: name, LeaseKey: name + "-held", Token: held, Detail: "42 rows"})
	w.do(&fsm.RecordJob{Key: name, LeaseKey: name + "-held", Token: held, Outcome: "started"})

	store := must(artifact.Open(filepath.Join(w.DataDir(), "artifacts")))
	digest, size, err := store.Put(strings.NewReader("#!/bin/sh\necho "+name+"\n"), 1024)
	check(err)
	sum, id := fmt.Sprintf("%x", digest[:]), "w"+name+strings.Repeat("a", 26-len(name))
	w.do(&fsm.CreateWorker{
		WorkerId: id, Name: name, Runtime: "exec", Source: "sha256:" + sum, Start: true,
		Args: []string{"-v"}, Env: labels, Tags: labels, Config: []byte(`{"rate":3}`), Restart: "always",
	})
	attempt := w.do(&fsm.BeginLoad{WorkerId: id, Token: acquire(fsm.LoadKey(id))}).Token
	w.do(&fsm.FinishLoad{WorkerId: id, Attempt: attempt, Ok: true, Sha256: sum, Size: size, Tries: 1})
	for _, add := range additions {
		add(w, name, a)
	}
	return from, w.View().Revision()
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}
