package recovery

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"math"
	"os"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
)

var errBackupDamaged = errors.New("the file is truncated or corrupt (checksum mismatch); use another copy")

// backupBody reads a backup up to its checksum. It returns io.EOF only if the checksum matches.
type backupBody struct {
	in  *bufio.Reader
	sum hash.Hash
	err error // the first one
}

func newBackupBody(r io.Reader) (*backupBody, error) {
	in := bufio.NewReaderSize(r, 64<<10)
	head, err := in.Peek(len(backupMagic))
	if err != nil && err != io.EOF {
		return nil, err
	}
	if !strings.HasPrefix(backupMagic, string(head)) {
		return nil, errors.New("not a miwnode backup, or corrupt; specify a file written by miwnode backup")
	}
	return &backupBody{in: in, sum: sha256.New()}, nil
}

func (b *backupBody) Read(p []byte) (int, error) {
	if b.err != nil {
		return 0, b.err
	}
	if rest, err := b.in.Peek(sha256.Size + 1); err != nil {
		if b.err = err; err == io.EOF && !bytes.Equal(rest, b.sum.Sum(nil)) {
			b.err = errBackupDamaged
		}
		return 0, b.err
	}
	n, _ := b.in.Read(p[:min(len(p), b.in.Buffered()-sha256.Size)]) // served from the buffer
	b.sum.Write(p[:n])
	return n, nil
}

// verify reads the rest of the backup.
func (b *backupBody) verify() error {
	_, err := io.Copy(io.Discard, b)
	return err
}

// section reads a size and passes that many bytes to use. It skips what use does not read.
func (b *backupBody) section(use func(io.Reader) error) error {
	var size uint64
	if err := binary.Read(b, binary.BigEndian, &size); err != nil {
		return err
	}
	content := &io.LimitedReader{R: b, N: int64(min(size, math.MaxInt64))}
	if err := use(content); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, content)
	if err == nil && content.N > 0 {
		err = io.ErrUnexpectedEOF
	}
	return err
}

// backupReader reads a backup in one pass, so that it can come from a pipe. The backup is verified
// only once readArtifacts has succeeded.
type backupReader struct {
	body  *backupBody
	state *fsm.View
	addrs []string // of the members
}

// newBackupReader reads everything before the artifacts.
func newBackupReader(r io.Reader) (*backupReader, error) {
	body, err := newBackupBody(r)
	if err != nil {
		return nil, err
	}
	b := &backupReader{body: body}
	if err := b.readState(); err != nil {
		return nil, cmp.Or(body.verify(), err) // damage can cause any other error
	}
	return b, nil
}

func (b *backupReader) readState() error {
	head := make([]byte, len(backupMagic)+1)
	if _, err := io.ReadFull(b.body, head); err != nil {
		return err
	}
	format := head[len(backupMagic)]
	if format < 1 || format > backupFormat {
		return fmt.Errorf("has format %d, but this version reads formats 1 to %d; use a newer miwnode", format, backupFormat)
	}
	err := b.body.section(func(r io.Reader) error {
		state, err := fsm.ReadSnapshot(bufio.NewReader(r))
		if err != nil {
			return err
		}
		if b.state = state.View(); b.state.Cluster().ID == "" {
			return errors.New("contains no cluster state")
		}
		return nil
	})
	if err != nil || format < 2 {
		return err
	}
	if err := b.body.section(func(r io.Reader) error { return json.NewDecoder(r).Decode(&b.addrs) }); err != nil {
		return fmt.Errorf("read the members' addresses: %w", err)
	}
	return nil
}

// readArtifacts passes each artifact to use, and then verifies the checksum.
func (b *backupReader) readArtifacts(use func(artifact.Digest, io.Reader) error) error {
	for {
		var d artifact.Digest
		_, err := io.ReadFull(b.body, d[:])
		if err == io.EOF {
			return nil
		}
		if err == nil {
			err = b.body.section(func(r io.Reader) error { return use(d, r) })
		}
		if err != nil {
			return cmp.Or(b.body.verify(), err)
		}
	}
}

func (b *backupReader) report() *Report {
	return &Report{LastTerm: b.state.Cluster().LeaderTerm, LastIndex: b.state.Revision(), LastEvent: lastEvent(b.state), State: b.state}
}

// readBackupFile verifies the checksum of a backup file, and only then calls use.
func readBackupFile(path string, use func(*backupReader) (*Report, error)) (*Report, error) {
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
	defer file.Close()
	body, err := newBackupBody(io.NewSectionReader(file, 0, info.Size()))
	if err == nil {
		err = body.verify()
	}
	var b *backupReader
	if err == nil {
		b, err = newBackupReader(file)
	}
	if err != nil {
		return nil, fmt.Errorf("backup %s: %w", path, err)
	}
	return use(b)
}
