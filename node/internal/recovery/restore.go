package recovery

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/miwnode/miwnode/artifact"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/datadir"
)

// Restore implements node.Restore.
func Restore(file, dir string, opts Options) (*Report, error) {
	b, err := openBackup(file)
	if err != nil {
		return nil, err
	}
	defer b.file.Close()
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

// backupFile is an open backup whose checksum has been verified.
type backupFile struct {
	file      *os.File
	state     *fsm.View
	addrs     []string // of the members
	artifacts map[artifact.Digest]*io.SectionReader
}

func openBackup(path string) (*backupFile, error) {
	// Opening a pipe would block, and it could not be read twice.
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("read backup: %w", err)
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("backup %s: not a regular file", path)
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read backup: %w", err)
	}
	b := &backupFile{file: file, artifacts: make(map[artifact.Digest]*io.SectionReader)}
	if err := b.read(info.Size()); err != nil {
		_ = file.Close() // read-only
		return nil, fmt.Errorf("backup %s: %w", path, err)
	}
	return b, nil
}

var errBackupDamaged = errors.New("the file is truncated or corrupt (checksum mismatch); use another copy")

func (b *backupFile) read(size int64) error {
	head := make([]byte, len(backupMagic)+1)
	n, err := b.file.ReadAt(head, 0)
	switch n = min(n, len(backupMagic)); {
	case err != nil && !errors.Is(err, io.EOF):
		return err
	case string(head[:n]) != backupMagic[:n]:
		return errors.New("not a miwnode backup, or corrupt; specify a file written by miwnode backup")
	case size < int64(len(head)+sha256.Size):
		return errBackupDamaged
	}
	body := io.NewSectionReader(b.file, 0, size-sha256.Size)
	got, want := sha256.New(), make([]byte, sha256.Size)
	if _, err := io.Copy(got, body); err != nil {
		return err
	}
	if _, err := b.file.ReadAt(want, body.Size()); err != nil {
		return err
	}
	if !bytes.Equal(got.Sum(nil), want) {
		return errBackupDamaged
	}
	format := head[len(backupMagic)]
	if format < 1 || format > backupFormat {
		return fmt.Errorf("has format %d, but this version reads formats 1 to %d; use a newer miwnode", format, backupFormat)
	}
	_, _ = body.Seek(int64(len(head)), io.SeekStart) // within the file
	return b.readSections(body, format)
}

func (b *backupFile) readSections(body *io.SectionReader, format byte) error {
	snapshot, err := nextSection(body)
	if err != nil {
		return err
	}
	state, err := fsm.ReadSnapshot(bufio.NewReader(snapshot))
	if err != nil {
		return err
	}
	if b.state = state.View(); b.state.Cluster().ID == "" {
		return errors.New("contains no cluster state")
	}
	if format >= 2 {
		addrs, err := nextSection(body)
		if err == nil {
			err = json.NewDecoder(addrs).Decode(&b.addrs)
		}
		if err != nil {
			return fmt.Errorf("read the members' addresses: %w", err)
		}
	}
	for {
		var d artifact.Digest
		if _, err := io.ReadFull(body, d[:]); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if b.artifacts[d], err = nextSection(body); err != nil {
			return err
		}
	}
}

// nextSection reads a size and skips that many bytes, which it returns.
func nextSection(body *io.SectionReader) (*io.SectionReader, error) {
	var size uint64
	if err := binary.Read(body, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	at, _ := body.Seek(0, io.SeekCurrent) // cannot fail
	if size > uint64(body.Size()-at) {
		return nil, io.ErrUnexpectedEOF
	}
	_, err := body.Seek(int64(size), io.SeekCurrent)
	return io.NewSectionReader(body, at, int64(size)), err
}

func (b *backupFile) report() *Report {
	return &Report{LastTerm: b.state.Cluster().LeaderTerm, LastIndex: b.state.Revision(), LastEvent: lastEvent(b.state), State: b.state}
}

func (b *backupFile) unpackArtifacts(dir string) error {
	store, err := artifact.Open(dir)
	if err != nil {
		return err
	}
	for want, content := range b.artifacts {
		if got, _, err := store.Put(content, artifact.MaxSize); err != nil {
			return err
		} else if got != want {
			return fmt.Errorf("artifact %s has the digest %s", want, got)
		}
	}
	return nil
}
