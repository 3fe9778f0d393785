//go:build linux

package guard

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"
)

const runsVersion = 1

// foreignLife is how long a record from another pid namespace, whose processes are not
// visible, is kept. It outlasts every session of that time, since no TTL exceeds a minute.
const foreignLife = 10 * time.Minute

// runsHeader is the first line of the runs file.
type runsHeader struct {
	Version int    `json:"version"`
	Mark    string `json:"mark"`
	Boot    string `json:"kernel_boot"` // records from another kernel boot are ignored
}

// record is a line of the runs file. It describes either a command or the end of a run. A
// command has two records, of which the second replaces the first. The first is written before
// the command may run; it has no PGID and stands for the guard's whole Unix session.
type record struct {
	Run       uint64        `json:"run,omitempty"`
	Namespace uint64        `json:"namespace,omitempty"`
	Init      bool          `json:"init,omitempty"`  // the owner is PID 1 of Namespace and holds init.lock
	PGID      int           `json:"pgid,omitempty"`  // also the PID of the command
	Start     uint64        `json:"start,omitempty"` // of the command; of the guard if there is no PGID
	SID       int           `json:"sid,omitempty"`   // the guard's Unix session; a group that reused the ID is in another one
	Key       string        `json:"key,omitempty"`
	Token     uint64        `json:"token,omitempty"`
	Unseen    time.Duration `json:"unseen,omitempty"` // boot time at which the record was first seen from another pid namespace
	End       uint64        `json:"end,omitempty"`    // all processes of this run are gone
}

// errRunsDamaged is returned if a line of the runs file, other than an incomplete last one,
// cannot be parsed.
var errRunsDamaged = errors.New("runs file is damaged")

// errUnknownBoot is returned for runs that may be from before a reboot. Their process IDs may
// now belong to unrelated processes, which must not be killed.
var errUnknownBoot = errors.New("recorded commands cannot be identified without the kernel's boot ID")

// readRuns returns the recorded runs that have not ended. It returns none if the file is
// missing or empty, or belongs to another data directory or kernel boot.
func readRuns(dir, mark, boot string) ([]record, error) {
	b, err := os.ReadFile(filepath.Join(dir, runsName))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read runs file: %w", err)
	}
	return parseRuns(b, mark, boot)
}

func parseRuns(b []byte, mark, boot string) ([]record, error) {
	// A crash may leave an incomplete last line. If it was a command's first record, the command
	// never ran.
	b = b[:bytes.LastIndexByte(b, '\n')+1]
	lines := bufio.NewScanner(bytes.NewReader(b))
	lines.Buffer(nil, 1<<20)
	if !lines.Scan() {
		return nil, nil
	}
	var head runsHeader
	if err := json.Unmarshal(lines.Bytes(), &head); err != nil {
		return nil, fmt.Errorf("%w: first line: %w", errRunsDamaged, err)
	}
	if head.Version != runsVersion {
		return nil, fmt.Errorf("%w: unknown version %d", errRunsDamaged, head.Version)
	}
	knownBoot := head.Boot != "" && boot != ""
	if head.Mark != mark || knownBoot && head.Boot != boot {
		return nil, nil
	}
	var live liveRecords
	for n := 2; lines.Scan(); n++ {
		var r record
		if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
			return nil, fmt.Errorf("%w: line %d: %w", errRunsDamaged, n, err)
		}
		live.apply(r)
	}
	if err := lines.Err(); err != nil {
		return nil, fmt.Errorf("%w: %w", errRunsDamaged, err)
	}
	if !knownBoot && live.len() > 0 {
		return nil, errUnknownBoot
	}
	return live.all(), nil
}

// liveRecords holds the newest record of each run that has not ended.
type liveRecords struct {
	kept  []record // of earlier guards; they have no run numbers
	byRun map[uint64]record
}

func (l *liveRecords) apply(r record) {
	switch {
	case r.End != 0:
		delete(l.byRun, r.End)
	case r.Run == 0:
		l.kept = append(l.kept, r)
	case l.byRun == nil:
		l.byRun = map[uint64]record{r.Run: r}
	default:
		l.byRun[r.Run] = r
	}
}

func (l *liveRecords) len() int { return len(l.kept) + len(l.byRun) }

func (l *liveRecords) all() []record {
	return slices.AppendSeq(slices.Clone(l.kept), maps.Values(l.byRun))
}

func encodeRuns(head runsHeader, records []record) []byte {
	b, err := json.Marshal(head)
	if err != nil {
		panic("guard: " + err.Error()) // plain values always encode
	}
	return appendRecords(append(b, '\n'), records)
}

func appendRecords(b []byte, records []record) []byte {
	for _, r := range records {
		line, err := json.Marshal(r)
		if err != nil {
			panic("guard: " + err.Error())
		}
		b = append(append(b, line...), '\n')
	}
	return b
}

// replaceRuns atomically replaces the runs file and returns the new one, open for writing at
// its end. An earlier guard that still has the old file open cannot affect the new one.
func replaceRuns(dir string, content []byte) (*os.File, error) {
	tmp := filepath.Join(dir, runsName+".new")
	f, err := os.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("write runs file: %w", err)
	}
	err = func() error {
		if _, err := f.Write(content); err != nil {
			return err
		}
		if err := f.Sync(); err != nil {
			return err
		}
		if err := os.Rename(tmp, filepath.Join(dir, runsName)); err != nil {
			return err
		}
		d, err := os.Open(dir)
		if err != nil {
			return err
		}
		defer d.Close()
		return d.Sync()
	}()
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("write runs file: %w", err)
	}
	return f, nil
}
