//go:build linux

package guard

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/base/userpath"
)

// exitGrace is how long a guard's owner may still appear alive after it has released the data
// directory.
const exitGrace = 500 * time.Millisecond

// orphansAtStart remembers what Start found in each data directory that this process now
// guards, by real path.
var orphansAtStart = struct {
	sync.Mutex
	left map[string][]Orphan
}{left: map[string][]Orphan{}}

// KillOrphans kills the processes that an earlier start on the data directory left behind.
// Within the timeout, it waits for an orphaned guard to finish (and kills one that does not),
// kills the recorded process groups and every process with the directory's mark, and waits
// until they are gone. It returns the processes that it could not kill or cannot prove dead,
// so an empty list proves that none is left. Commands in another pid namespace count as dead
// only if their owner was its PID 1 and has exited.
//
// The error matches ErrFolderInUse if the directory's guard belongs to another live process.
// If this process guards the directory itself, KillOrphans returns what Start found.
//
// The caller must hold the node's lock on the data directory.
func KillOrphans(dir string, timeout time.Duration) ([]Orphan, error) {
	end := BootTime() + timeout
	d, err := openDataDir(dir, false)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil // the directory never had a guard
	}
	if err != nil {
		return nil, err
	}
	defer d.close()
	ns, err := pidNamespace()
	if err != nil {
		return nil, err
	}
	if left, err := awaitLock(d, ns, end); left != nil || err != nil {
		return left, err
	}
	boot := kernelBoot()
	var left []Orphan
	records, err := readRuns(dir, d.mark, boot)
	if errors.Is(err, errRunsDamaged) || errors.Is(err, errUnknownBoot) {
		// The records are lost. The mark still finds processes that kept their environment,
		// but that is no proof.
		left = append(left, Orphan{Reason: err.Error()})
	} else if err != nil {
		return nil, err
	}
	if initExited(dir) {
		// The kernel has killed those commands, and this process's namespace may have reused
		// their namespace's number.
		records = slices.DeleteFunc(records, func(r record) bool { return r.Init })
	}
	keep, foreign := sortRecords(records, ns, BootTime())
	for _, r := range foreign {
		left = append(left, Orphan{PGID: r.PGID, Key: r.Key, Token: r.Token, Reason: "ran in another pid namespace and cannot be inspected"})
	}
	ended, err := endRuns(processMatcher{records: keep, mark: d.mark}, end)
	if err != nil {
		return nil, err
	}
	left = append(left, ended...)
	kept := append(foreign, stillLeft(keep, ended)...)
	for i := range kept {
		kept[i].Run = 0 // run numbers are only meaningful within one guard
	}
	f, err := replaceRuns(dir, encodeRuns(runsHeader{runsVersion, d.mark, boot}, kept))
	if err != nil {
		return nil, err
	}
	f.Close()
	return left, nil
}

// awaitLock locks the data directory. If a guard with a dead owner holds the lock, it waits
// for that guard and eventually kills it.
func awaitLock(d *dataDir, ns uint64, end time.Duration) ([]Orphan, error) {
	began := BootTime()
	waitUntil := began + (end-began)/2
	for killed := false; ; {
		err := d.tryLock()
		if !errors.Is(err, ErrFolderInUse) {
			return nil, err
		}
		h := d.holder()
		switch now := BootTime(); {
		case h.PID == 0: // the holder has not written its identity yet
		case h.Namespace == ns && h.Owner == os.Getpid() && alive(h.Owner, h.OwnerStart):
			orphansAtStart.Lock()
			left := slices.Clone(orphansAtStart.left[realPath(d.dir)])
			orphansAtStart.Unlock()
			if left == nil {
				left = []Orphan{}
			}
			return left, nil
		case h.Namespace == ns && alive(h.Owner, h.OwnerStart):
			// An exiting process releases its locks shortly before it appears dead.
			if now < began+exitGrace {
				break
			}
			return nil, fmt.Errorf("%w: process %d of node process %d", ErrFolderInUse, h.PID, h.Owner)
		case h.Namespace == ns && !killed && now >= waitUntil:
			killed = proc{pid: h.PID, start: h.Start}.signal(syscall.SIGKILL) == nil
		case now >= end && h.Namespace != ns:
			return []Orphan{{Reason: "a guard of another pid namespace has not finished"}}, nil
		case now >= end:
			return []Orphan{{PID: h.PID, Reason: "an earlier guard has not finished"}}, nil
		}
		sleep(min(5*time.Millisecond, max(0, end-BootTime())))
	}
}

// sleep waits for d. It is used where the kernel offers no event to wait for.
func sleep(d time.Duration) {
	t := time.NewTimer(d)
	<-t.C
}

// sortRecords splits the records into those of this pid namespace and those of others. A
// foreign record gets a timestamp when it is first seen, and is dropped once every session of
// that time must have expired.
func sortRecords(records []record, ns uint64, now time.Duration) (mine, foreign []record) {
	for _, r := range records {
		switch {
		case r.Namespace == ns:
			mine = append(mine, r)
		case r.Unseen == 0:
			r.Unseen = now
			foreign = append(foreign, r)
		case now-r.Unseen <= foreignLife:
			foreign = append(foreign, r)
		}
	}
	return mine, foreign
}

// stillLeft returns the records that an orphan refers to.
func stillLeft(records []record, left []Orphan) (kept []record) {
	for _, r := range records {
		if slices.ContainsFunc(left, func(l Orphan) bool { return l.PGID == r.PGID || r.PGID == 0 }) {
			kept = append(kept, r)
		}
	}
	return kept
}

// processMatcher describes how to find the processes of a set of runs.
type processMatcher struct {
	records []record
	mark    string
	runs    map[uint64]record // runs of the mark to match; nil matches all
	known   map[int]match     // processes already known to match, by PID; may be nil
}

// matches reports whether a value of MIW_RUN names one of the runs.
func (m processMatcher) matches(value []byte) bool {
	for run := range runNumbers(value, m.mark) {
		if _, ok := m.runs[run]; ok || m.runs == nil {
			return true
		}
	}
	return false
}

// dyingTimeout bounds the wait for exiting processes that may belong to the runs. A killed
// process exits within milliseconds; an unrelated one that cannot exit, for example on a hung
// disk, must not cause a long wait.
const dyingTimeout = time.Second

// endRuns repeatedly kills the matching processes until none is left or the deadline passes,
// and returns those that remain.
func endRuns(m processMatcher, end time.Duration) ([]Orphan, error) {
	known := map[int]match{}
	maps.Copy(known, m.known)
	var dying map[int]proc // exiting processes that can no longer be attributed, by PID; nil before the first scan
	waitUntil := BootTime() + dyingTimeout
	for wait := time.Millisecond; ; wait = min(2*wait, 100*time.Millisecond) {
		t, err := readProcTable()
		if err != nil {
			return nil, err
		}
		for _, f := range t.findRuns(m) {
			if k, ok := known[f.proc.pid]; !ok || k.proc.start != f.proc.start {
				known[f.proc.pid] = f
			}
		}
		// An exiting process loses its environment before it is gone. So a process that
		// matched once is tracked until it is gone, and so, for a while, is any process that
		// was already exiting and could not be matched. A process that had lost its
		// environment during the scan above shows as exiting in a later scan.
		last := t
		if dying == nil || len(known) > 0 {
			if last, err = readProcTable(); err != nil {
				return nil, err
			}
			if dying == nil {
				dying = make(map[int]proc)
			}
			for pid, p := range last.procs {
				if p.dying && pid != os.Getpid() {
					dying[pid] = p
				}
			}
		}
		for pid, f := range known {
			if now, ok := t.procs[pid]; !ok || now.start != f.proc.start || now.ended() {
				unix.Wait4(pid, nil, unix.WNOHANG, nil) // PID 1 of a container inherits the process
				delete(known, pid)
			}
		}
		for pid, p := range dying {
			if now, ok := last.procs[pid]; !ok || now.start != p.start || now.ended() {
				delete(dying, pid)
			}
		}
		if len(known) == 0 {
			if now := BootTime(); len(dying) > 0 && now < min(waitUntil, end) {
				awaitAny(slices.Collect(maps.Values(dying)), min(wait, waitUntil-now))
				continue
			}
			return nil, nil
		}
		var left []Orphan
		var procs []proc
		for _, f := range known {
			one := Orphan{PID: f.proc.pid, PGID: f.proc.pgid, Key: f.record.Key, Token: f.record.Token, Reason: "has not exited"}
			if f.proc.pid == os.Getpid() {
				one.Reason = "is this process itself, started by a command of an earlier guard"
				left = append(left, one)
				continue
			}
			switch err := f.proc.signal(syscall.SIGKILL); {
			case err == nil:
				procs = append(procs, f.proc)
			case gone(err):
				continue
			default:
				one.Reason = fmt.Sprintf("cannot be killed: %v", err)
			}
			left = append(left, one)
		}
		if len(left) == 0 {
			continue // all exited between the scan and the signal; scan again
		}
		now := BootTime()
		if now >= end {
			return left, nil
		}
		awaitAny(procs, min(wait, end-now))
	}
}

// match is a process of an earlier run, with the record that identified it, if any.
type match struct {
	proc   proc
	record record
}

// findRuns returns the live processes that are in a recorded group or have the mark, and their
// descendants.
func (t *procTable) findRuns(m processMatcher) (all []match) {
	self := os.Getpid()
	seen := map[int]bool{}
	var add func(p proc, r record)
	add = func(p proc, r record) {
		if seen[p.pid] {
			return
		}
		seen[p.pid] = true
		if !p.ended() {
			all = append(all, match{p, r})
		}
		if p.pid == self {
			return
		}
		for _, c := range t.children[p.pid] {
			if c != self {
				add(t.procs[c], record{})
			}
		}
	}
	type groupID struct{ sid, pgid int }
	groups := map[groupID]record{}
	for _, r := range m.records {
		id := cmp.Or(r.PGID, r.SID)
		// If the leader's PID was reused, its group or Unix session has no members left.
		if leader, ok := t.procs[id]; id != 0 && (!ok || leader.start == r.Start) {
			groups[groupID{r.SID, r.PGID}] = r
		}
	}
	for _, p := range t.procs {
		if r, ok := groups[groupID{p.sid, p.pgid}]; ok {
			add(p, r)
		} else if r, ok := groups[groupID{sid: p.sid}]; ok && p.pid != p.sid {
			add(p, r)
		}
	}
	for _, p := range t.procs {
		if p.pid != self && !seen[p.pid] && m.matches(runsOf(p.pid)) {
			add(p, record{})
		}
	}
	return all
}

// realPath returns the canonical path of a directory.
func realPath(dir string) string {
	abs, err := userpath.Abs(dir)
	if err != nil {
		return dir
	}
	if real, err := filepath.EvalSymlinks(abs); err == nil {
		return real
	}
	return abs
}
