// Generate writes the fixture that its argument names to standard output. It must compile against
// every release; see README.md.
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
	switch os.Args[1] {
	case "data.zip":
		writeDirectory(root)
	case "backup":
		writeBackup(root)
	case "cluster.zip":
		writeCluster(root)
	default:
		log.Panic("unknown fixture ", os.Args[1])
	}
}

// writeDirectory writes the directory of a single node that has crashed.
func writeDirectory(root string) {
	dir := filepath.Join(root, "data")
	w := start(node.Config{ID: "n1", DataDir: dir, BootstrapExpect: 1}, memnet.New(1).Host("n1"))
	<-w.Ready()
	_, snapshotTo := w.populate("snapshot")
	w.awaitSnapshot()
	logFrom, logTo := w.populate("log")
	w.fill(journalEntries)
	journalFrom, journalTo := w.populate("journal")
	w.crash()
	z := archive(root, w.View())

	snapshot := must(must(raft.NewFileSnapshotStore(dir, 2, io.Discard)).List())[0].Index
	bolt := must(raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db")))
	first, last := must(bolt.FirstIndex()), must(bolt.LastIndex())
	log.Printf("snapshot at %d, raft.db %d to %d, journal to %d", snapshot, first, last, journalTo)
	if snapshotTo >= first || logFrom <= snapshot || logTo > last || journalFrom <= last {
		log.Panic("the entries are not where their names say; run again")
	}
	check(z.Close())
}

// writeBackup writes the backup of a single node.
func writeBackup(root string) {
	w := start(node.Config{ID: "n1", DataDir: root, BootstrapExpect: 1}, memnet.New(1).Host("n1"))
	<-w.Ready()
	for _, name := range []string{"snapshot", "log", "journal"} {
		w.populate(name)
	}
	// Through an interface, because 0.1.0 lacks the method.
	check(any(w.Node).(interface {
		Backup(context.Context, io.Writer) error
	}).Backup(context.Background(), os.Stdout))
	w.crash()
}

// writeCluster writes the directories of three nodes that have crashed one after another. The
// leader n1 has an entry that was never committed, n2 has exactly the committed entries, and n3
// lacks the last part of the state.
func writeCluster(root string) {
	network, ids := memnet.New(1), []string{"n1", "n2", "n3"}
	var join []string
	for _, id := range ids {
		join = append(join, network.Host(id).IP()+":7400")
	}
	var nodes []writer
	for _, id := range ids {
		cfg := node.Config{ID: id, DataDir: filepath.Join(root, id), Join: join, BootstrapExpect: 3}
		nodes = append(nodes, start(cfg, network.Host(id)))
	}
	for _, w := range nodes {
		<-w.Ready()
	}
	leader, follower, behind := nodes[0], nodes[1], nodes[2]
	if leader.Status().LeaderID != "n1" {
		log.Panic("n1 does not lead; run again")
	}
	leader.populate("snapshot")
	leader.awaitSnapshot()
	leader.populate("log")
	time.Sleep(3 * time.Second) // the followers apply the entries
	behind.crash()
	leader.populate("journal")
	time.Sleep(3 * time.Second)
	follower.crash()
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	if _, err := leader.Propose(ctx, &fsm.RecordJob{Key: "uncommitted"}); err == nil {
		log.Panic("a leader without followers has committed an entry")
	}
	leader.crash()
	if leader.View().Revision() != follower.View().Revision() {
		log.Panic("n2 has not applied all committed entries; run again")
	}
	check(archive(root, follower.View()).Close())
}

// archive writes the files in root and the state to standard output. The caller closes the archive.
func archive(root string, state *fsm.View) *zip.Writer {
	z := zip.NewWriter(os.Stdout)
	check(z.AddFS(os.DirFS(root)))
	check(state.Snapshot(must(z.Create("state"))))
	return z
}

type writer struct {
	*node.Node
	crash func() // stops the node without a shutdown
}

func start(cfg node.Config, host *memnet.Host) writer {
	cfg.Network, cfg.Bind, cfg.Insecure = host, host.IP()+":7400", true
	cfg.Labels = map[string]string{"crash-hold": "off"} // or the node's own crash would end a stored hold
	kill, done := make(chan struct{}), make(chan error)
	node.SetTestHooks(&cfg, node.TestHooks{Kill: kill, SnapshotEntries: snapshotEntries, KernelBoot: "example"})
	n := must(node.New(cfg))
	n.ServeArtifacts(must(artifact.Open(filepath.Join(cfg.DataDir, "artifacts"))))
	go func() { done <- n.Run(context.Background()) }()
	return writer{n, func() {
		close(kill)
		<-done
	}}
}

// awaitSnapshot writes enough entries to cause a snapshot, and waits for it.
func (w writer) awaitSnapshot() {
	w.fill(snapshotEntries)
	time.Sleep(3 * time.Second) // raft checks for a snapshot every one to two seconds
}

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
