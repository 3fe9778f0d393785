package raftstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"time"

	"github.com/hashicorp/raft"
)

// wal is the write-ahead log, where entries first become durable. It is a preallocated file of
// fixed size, so appending a batch takes one write and one fdatasync. A bolt commit takes two
// syncs in sequence, so entries move to bolt later and in larger batches. The WAL needs to
// keep only the entries that bolt may not have yet. At startup they are moved to bolt and the
// WAL is reset.
//
// The file starts with two header slots. The valid header with the higher epoch is current.
// Frames follow back to back from frameStart. A frame is valid only if it has the current
// epoch and the next sequence number, so frames left from earlier epochs are ignored. The last
// frame may be torn, because its append never returned. A damaged frame that is followed by an
// intact one means that data was lost. Integers are little-endian, and checksums are CRC-32C.
type wal struct {
	file  walFile
	id    walID
	size  int64 // of the file
	epoch uint64
	next  uint64 // number of the next frame
	at    int64  // offset of the next frame
	buf   []byte
}

// walFile is the subset of file operations that a WAL uses. Sync makes written data durable,
// but need not flush timestamps.
type walFile interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
	Close() error
}

// dataFile implements walFile with an operating system file.
type dataFile struct{ *os.File }

func (f dataFile) Sync() error { return syncData(f.File) }

// walID ties a WAL to its bolt file, which stores the same ID.
type walID [16]byte

const (
	walSize    = 2 << 20
	walVersion = 1

	slotMagic  = 0x4a57494d // "MIWJ"
	slotSize   = 4096       // distance between the header slots
	headerSize = 4 + 4 + 16 + 8 + 4

	frameMagic      = 0x4657494d // "MIWF"
	frameStart      = 2 * slotSize
	frameHeaderSize = 4 + 4 + 8 + 8 + 4 // magic, payload size, epoch, number, checksum
	frameAlign      = 8

	entryHeaderSize = 8 + 8 + 8 + 1 + 4 + 4 // index, term, time, type, data size, extensions size
)

// errWALFull means that a frame does not fit into the remaining space, and errWALTooSmall that
// it would not fit into an empty WAL. In both cases nothing was written.
var (
	errWALFull     = errors.New("write-ahead log is full")
	errWALTooSmall = errors.New("batch is larger than the write-ahead log")
)

// errWALFormat marks an intact header of another format.
var errWALFormat = errors.New("run the version that wrote it")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// createWAL initializes an empty WAL in file. The contents are durable when it returns nil.
func createWAL(file walFile, id walID, size int64) error {
	zero := make([]byte, size/8)
	for at := int64(0); at < size; at += int64(len(zero)) {
		if _, err := file.WriteAt(zero, at); err != nil {
			return err
		}
	}
	return (&wal{file: file, id: id}).begin(1)
}

// begin durably starts an epoch, which invalidates the frames of earlier epochs.
func (w *wal) begin(epoch uint64) error {
	b := make([]byte, 0, headerSize)
	b = binary.LittleEndian.AppendUint32(b, slotMagic)
	b = binary.LittleEndian.AppendUint32(b, walVersion)
	b = append(b, w.id[:]...)
	b = binary.LittleEndian.AppendUint64(b, epoch)
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	if _, err := w.file.WriteAt(b, int64(epoch%2)*slotSize); err != nil {
		return err
	}
	if err := w.file.Sync(); err != nil {
		return err
	}
	w.epoch, w.next, w.at = epoch, 1, frameStart
	return nil
}

// reset durably discards all frames.
func (w *wal) reset() error { return w.begin(w.epoch + 1) }

// empty reports whether the current epoch has no frames.
func (w *wal) empty() bool { return w.next == 1 }

// append writes logs as one frame and syncs the file. This is the point at which an entry
// becomes durable. After an error other than errWALFull or errWALTooSmall, the frame may or
// may not be on disk.
func (w *wal) append(logs []*raft.Log) error {
	b := append(w.buf[:0], make([]byte, frameHeaderSize)...)
	for _, l := range logs {
		b = appendLog(b, l)
	}
	payload := len(b) - frameHeaderSize
	for len(b)%frameAlign != 0 {
		b = append(b, 0)
	}
	switch {
	case int64(len(b)) > w.size-frameStart:
		return errWALTooSmall
	case int64(len(b)) > w.size-w.at:
		return errWALFull
	}
	le := binary.LittleEndian
	le.PutUint32(b, frameMagic)
	le.PutUint32(b[4:], uint32(payload))
	le.PutUint64(b[8:], w.epoch)
	le.PutUint64(b[16:], w.next)
	le.PutUint32(b[24:], frameSum(b[:frameHeaderSize], b[frameHeaderSize:frameHeaderSize+payload]))
	if w.buf = b; cap(b) > walSize/4 {
		w.buf = nil
	}
	if _, err := w.file.WriteAt(b, w.at); err != nil {
		return err
	}
	if err := w.file.Sync(); err != nil {
		return err
	}
	w.at += int64(len(b))
	w.next++
	return nil
}

// frameSum returns the checksum of a frame's header and payload, excluding the checksum field.
func frameSum(head, payload []byte) uint32 {
	return crc32.Update(crc32.Checksum(head[:24], castagnoli), castagnoli, payload)
}

// openWAL reads the WAL with the given ID and returns the entries of its current epoch in
// append order. Its errors describe the damage but do not name the file.
func openWAL(file walFile, id walID, size int64) (*wal, []*raft.Log, error) {
	b := make([]byte, size)
	if n, err := file.ReadAt(b, 0); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, nil, fmt.Errorf("truncated: %d of %d bytes", n, size)
		}
		return nil, nil, err
	}
	w := &wal{file: file, id: id, size: size, next: 1, at: frameStart}
	for slot := range int64(2) {
		epoch, err := readHeader(b[slot*slotSize:][:headerSize], id)
		if err != nil {
			return nil, nil, err
		}
		w.epoch = max(w.epoch, epoch)
	}
	if w.epoch == 0 {
		return nil, nil, errors.New("header is damaged")
	}
	var logs []*raft.Log
	for {
		payload, n := readFrame(b[w.at:], w.epoch, w.next)
		if n == 0 {
			break
		}
		var err error
		if logs, err = readLogs(logs, payload); err != nil {
			return nil, nil, fmt.Errorf("frame %d: %w", w.next, err)
		}
		w.at += int64(n)
		w.next++
	}
	if n := findLaterFrame(b[w.at:], w.epoch, w.next); n != 0 {
		return nil, nil, fmt.Errorf("frame %d is damaged and is not the last one", w.next)
	}
	return w, logs, nil
}

// readHeader returns the epoch in a header slot, or 0 if the slot is invalid. A valid header
// with another ID or another format version is an error.
func readHeader(b []byte, id walID) (epoch uint64, err error) {
	le := binary.LittleEndian
	if le.Uint32(b) != slotMagic || le.Uint32(b[headerSize-4:]) != crc32.Checksum(b[:headerSize-4], castagnoli) {
		return 0, nil
	}
	if v := le.Uint32(b[4:]); v != walVersion {
		return 0, fmt.Errorf("has format %d, but this version supports format %d; %w", v, walVersion, errWALFormat)
	}
	if walID(b[8:24]) != id {
		return 0, errors.New("belongs to another log")
	}
	return le.Uint64(b[24:]), nil
}

// readFrame returns the payload and the padded size of the frame at the start of b. The size
// is 0 unless b starts with an intact frame of that epoch and number.
func readFrame(b []byte, epoch, number uint64) (payload []byte, size int) {
	le := binary.LittleEndian
	if len(b) < frameHeaderSize || le.Uint32(b) != frameMagic {
		return nil, 0
	}
	// The file is reused, so an intact frame may be left from an earlier epoch. It must not be replayed.
	if le.Uint64(b[8:]) != epoch || le.Uint64(b[16:]) != number {
		return nil, 0
	}
	n := int(le.Uint32(b[4:]))
	if n > len(b)-frameHeaderSize {
		return nil, 0
	}
	payload = b[frameHeaderSize:][:n]
	if frameSum(b[:frameHeaderSize], payload) != le.Uint32(b[24:]) {
		return nil, 0
	}
	size = frameHeaderSize + n
	return payload, min(len(b), size+(frameAlign-size%frameAlign)%frameAlign)
}

// findLaterFrame searches b for an intact frame that was written after frame number: one with
// a higher number in the same epoch, or one of a later epoch whose header was lost. It returns
// that frame's number, or 0 if there is none.
func findLaterFrame(b []byte, epoch, number uint64) uint64 {
	le := binary.LittleEndian
	magic := le.AppendUint32(nil, frameMagic)
	for ; ; b = b[frameAlign:] {
		at := bytes.Index(b, magic)
		if at < 0 || len(b)-at < frameHeaderSize {
			return 0
		}
		if b = b[at-at%frameAlign:]; at%frameAlign != 0 {
			continue
		}
		e, n := le.Uint64(b[8:]), le.Uint64(b[16:])
		if e < epoch || e == epoch && n <= number {
			continue
		}
		if _, size := readFrame(b, e, n); size > 0 {
			return n
		}
	}
}

func appendLog(b []byte, l *raft.Log) []byte {
	var at int64
	if !l.AppendedAt.IsZero() {
		at = l.AppendedAt.UnixNano()
	}
	b = binary.LittleEndian.AppendUint64(b, l.Index)
	b = binary.LittleEndian.AppendUint64(b, l.Term)
	b = binary.LittleEndian.AppendUint64(b, uint64(at))
	b = append(b, byte(l.Type))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(l.Data)))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(l.Extensions)))
	b = append(b, l.Data...)
	return append(b, l.Extensions...)
}

var errBadEntry = errors.New("malformed log entry")

// readLogs decodes the entries in b and appends them to logs. b must contain only whole
// entries.
func readLogs(logs []*raft.Log, b []byte) ([]*raft.Log, error) {
	le := binary.LittleEndian
	for len(b) > 0 {
		if len(b) < entryHeaderSize {
			return nil, errBadEntry
		}
		l := &raft.Log{Index: le.Uint64(b), Term: le.Uint64(b[8:]), Type: raft.LogType(b[24])}
		if at := int64(le.Uint64(b[16:])); at != 0 {
			l.AppendedAt = time.Unix(0, at)
		}
		data, ext := int(le.Uint32(b[25:])), int(le.Uint32(b[29:]))
		if b = b[entryHeaderSize:]; data > len(b) || ext > len(b)-data {
			return nil, errBadEntry
		}
		l.Data = append([]byte(nil), b[:data]...)
		if ext > 0 {
			l.Extensions = append([]byte(nil), b[data:][:ext]...)
		}
		logs = append(logs, l)
		b = b[data+ext:]
	}
	return logs, nil
}
