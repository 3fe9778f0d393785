package node

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/miwnode/miwnode/artifact"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/workercode"
)

// A backup file consists of, with big-endian integers:
//
//	magic | format u8
//	size u64 | snapshot of the state
//	digest [32] | size u64 | content    for each artifact
//	SHA-256 of all of the above
const (
	backupMagic  = "MIWBACKUP"
	backupFormat = 1
)

// Backup writes the replicated state and the workers' artifacts to w, for
// Restore. It includes every write acknowledged before the call, so it needs a
// quorum. Artifacts that this node lacks are fetched from other members.
//
// Backup fails before it writes anything if there is no quorum or a worker's
// current code is unavailable. Output that is cut short by a later error fails
// the checksum. The backup holds secrets, such as the workers' environment.
func (n *Node) Backup(ctx context.Context, w io.Writer) error {
	if err := n.Barrier(ctx); err != nil {
		return n.unled(err)
	}
	if err := n.leaderMismatch(); err != nil {
		return err
	}
	view := n.View()
	store := n.artifacts.store.Load()
	if store == nil && view.WorkerCount() > 0 {
		dir, err := os.MkdirTemp("", "miwnode-backup-")
		if err != nil {
			return fmt.Errorf("backup: %w", err)
		}
		defer os.RemoveAll(dir)
		if store, err = artifact.Open(dir); err != nil {
			return fmt.Errorf("backup: %w", err)
		}
	}
	digests, err := n.collectArtifacts(ctx, view, store)
	if err != nil {
		return err
	}
	if err := writeBackup(ctx, w, view, store, digests); err != nil {
		return fmt.Errorf("write backup: %w", err)
	}
	return nil
}

// collectArtifacts gets verified copies of the artifacts that view refers to into
// store. Only the current code of a worker is required: earlier versions may have
// been lost, and the next one may never have been loaded.
func (n *Node) collectArtifacts(ctx context.Context, view *fsm.View, store *artifact.Store) ([]artifact.Digest, error) {
	required := currentCode(view)
	var digests []artifact.Digest
	for _, name := range slices.Sorted(maps.Keys(workercode.Referenced(view))) {
		d, err := artifact.ParseDigest(name)
		if err != nil {
			continue // a function, or a source that has not been loaded
		}
		if err = store.Renew(d); errors.Is(err, artifact.ErrNotFound) {
			err = n.FetchArtifact(ctx, d, store)
		}
		switch w := required[name]; {
		case err == nil:
			digests = append(digests, d)
		case ctx.Err() != nil:
			return nil, fmt.Errorf("backup: fetch artifact %s: %w", d, context.Cause(ctx))
		case w != nil:
			return nil, fsm.Errorf(fsm.CodeWrongState, "cannot back up the code of worker %s (%s): %v; start a node that has it, or reload or delete the worker", w.Name, w.ID, err)
		}
	}
	return digests, nil
}

// currentCode maps the digest of each worker's loaded code to a worker that uses it.
func currentCode(view *fsm.View) map[string]*fsm.Worker {
	code := make(map[string]*fsm.Worker)
	for w := range view.Workers("") {
		if w.Current != nil && w.Current.SHA256 != "" {
			code[w.Current.SHA256] = w
		}
	}
	return code
}

func writeBackup(ctx context.Context, w io.Writer, view *fsm.View, store *artifact.Store, digests []artifact.Digest) error {
	var state bytes.Buffer
	if err := view.Snapshot(&state); err != nil {
		return err
	}
	sum := sha256.New()
	out := bufio.NewWriterSize(io.MultiWriter(w, sum), 64<<10) // keeps its first error until Flush
	_, _ = out.Write(binary.BigEndian.AppendUint64(append([]byte(backupMagic), backupFormat), uint64(state.Len())))
	_, _ = state.WriteTo(out)
	for _, d := range digests {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := writeArtifact(out, store, d); err != nil {
			return err
		}
	}
	if err := out.Flush(); err != nil {
		return err
	}
	_, err := w.Write(sum.Sum(nil))
	return err
}

func writeArtifact(w io.Writer, store *artifact.Store, d artifact.Digest) error {
	f, err := store.Open(d)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if _, err := w.Write(binary.BigEndian.AppendUint64(d[:], uint64(info.Size()))); err != nil {
		return err
	}
	_, err = io.CopyN(w, f, info.Size())
	return err
}
