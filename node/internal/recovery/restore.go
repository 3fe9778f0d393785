package recovery

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// Restore implements node.Restore.
func Restore(file, dir string, opts Options) (*Report, error) {
	return readBackupFile(file, func(b *backupReader) (*Report, error) { return b.restore(dir, opts) })
}

// RestoreFrom implements node.RestoreFrom.
func RestoreFrom(r io.Reader, dir string, opts Options) (*Report, error) {
	b, err := newBackupReader(r)
	if err != nil {
		return nil, fmt.Errorf("read backup: %w", err)
	}
	return b.restore(dir, opts)
}

func (b *backupReader) restore(dir string, opts Options) (*Report, error) {
	d, err := lockRestoreTarget(dir)
	if err != nil {
		return nil, err
	}
	defer d.Release()
	report := b.report()
	plan := Plan{Format: datadir.Format, Term: report.LastTerm, Index: report.LastIndex, AssumeDead: opts.AssumeDead, Addrs: b.addrs, Incomplete: true}
	err = opts.run(
		func() error { return d.Write(recoveryFile, plan) },
		func() error { return os.RemoveAll(d.Path(artifactsDir)) }, // left by an interrupted restore
		func() error { return b.unpackArtifacts(d.Path(artifactsDir)) },
		func() error { return writeState(d, report.State) },
		func() error { plan.Incomplete = false; return d.Write(recoveryFile, plan) },
	)
	if err != nil {
		return nil, fmt.Errorf("restore into %s: %w; fix the cause and run it again", dir, err)
	}
	return report, nil
}

// lockRestoreTarget creates and locks dir, unless it is in use or holds anything
// but an interrupted restore.
func lockRestoreTarget(dir string) (*datadir.Dir, error) {
	if _, err := os.Stat(dir); err == nil {
		d, err := datadir.Lock(dir) // datadir.Open would write to it
		if err != nil {
			return nil, err
		}
		err = checkRestoreTarget(d)
		d.Release()
		if err != nil {
			return nil, err
		}
	}
	d, err := datadir.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := checkRestoreTarget(d); err != nil {
		d.Release()
		return nil, err
	}
	return d, nil
}

func checkRestoreTarget(d *datadir.Dir) error {
	var plan Plan
	if found, _ := d.Read(recoveryFile, &plan); found && plan.Incomplete {
		return nil
	} else if found {
		return &datadir.Error{Dir: d.Root, Kind: fs.ErrExist, Text: "is not empty: it already holds a restored or recovered cluster; start a node on it, or restore into an empty directory"}
	}
	entries, err := os.ReadDir(d.Root)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !slices.Contains([]string{datadir.LockFile, recoveryFile + ".tmp", "lost+found"}, e.Name()) {
			return &datadir.Error{Dir: d.Root, Kind: fs.ErrExist, Text: fmt.Sprintf("is not empty (it has %s); restore into an empty directory", e.Name())}
		}
	}
	return nil
}

func (b *backupReader) unpackArtifacts(dir string) error {
	store, err := artifact.Open(dir)
	if err != nil {
		return err
	}
	return b.readArtifacts(func(want artifact.Digest, content io.Reader) error {
		got, _, err := store.Put(content, artifact.MaxSize)
		if err == nil && got != want {
			err = fmt.Errorf("artifact %s has the digest %s", want, got)
		}
		return err
	})
}
