package jepsen

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// The observer of real processes: work runs in commands of its own, each of
// which says over one socket when it starts and when it stops, and in a file beside it
// that it is alive (which wakes nobody), all by CLOCK_MONOTONIC of the one machine, which no wall-clock step and
// no network namespace touches. What is killed without a word ends, for the
// judge, when it last said that it was alive: less can't be blamed on anybody.

// bootVariable is the environment variable that tells which boot of its node a
// process belongs to, from 1.
const bootVariable = "MIW_TORTURE_LIFE"

// ownBoot names the life of the node that this command runs in: another one that
// the same life starts under the same grant is no new owner. Not all that a node
// starts gets its environment, but its guard does, and is above all commands. A
// command of no node is an owner of its own.
func ownBoot() string {
	for pid := os.Getpid(); pid > 1; pid = parentOf(pid) {
		if boot := variableOf(pid, bootVariable); boot != "" {
			return boot
		}
	}
	return fmt.Sprintf("pid%d", os.Getpid())
}

// aliveEvery is how often a worker says so, and so how exact a killed one's end is.
const aliveEvery = 5 * time.Millisecond

// Observer listens to the workers.
type Observer struct {
	r    *Recorder
	mono time.Duration // CLOCK_MONOTONIC at the recorder's beginning
	l    net.Listener
	wg   sync.WaitGroup

	mu    sync.Mutex
	open  map[string]int           // guarded by mu; live runs by key
	conns map[net.Conn]struct{}    // guarded by mu
	start map[string]chan struct{} // guarded by mu; closed at the next start of a key
	last  map[string]Run           // guarded by mu; the latest run of a key
}

// Observe listens on a unix socket at path.
func Observe(r *Recorder, path string) (*Observer, error) {
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("observe: %w", err)
	}
	o := &Observer{
		r: r, l: l, mono: monotonic() - r.Now(), open: map[string]int{}, conns: map[net.Conn]struct{}{},
		start: map[string]chan struct{}{}, last: map[string]Run{},
	}
	o.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			o.mu.Lock()
			o.conns[c] = struct{}{}
			o.mu.Unlock()
			o.wg.Go(func() { o.listen(c) })
		}
	})
	return o, nil
}

// Close ends the listening; workers still there are noted as open.
func (o *Observer) Close() {
	o.l.Close()
	o.mu.Lock()
	for c := range o.conns {
		c.Close()
	}
	o.mu.Unlock()
	o.wg.Wait()
}

// Started returns the run of key that began last at or after since, waiting for
// it until ctx ends.
func (o *Observer) Started(ctx context.Context, key string, since time.Duration) (Run, error) {
	for {
		o.mu.Lock()
		last, ok := o.last[key]
		next := o.start[key]
		if next == nil {
			next = make(chan struct{})
			o.start[key] = next
		}
		o.mu.Unlock()
		if ok && last.Start >= since {
			return last, nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return Run{}, fmt.Errorf("%s did not start since %v: %w", key, since, context.Cause(ctx))
		}
	}
}

// Running counts the workers of a key that live.
func (o *Observer) Running(key string) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.open[key]
}

func (o *Observer) listen(c net.Conn) {
	defer func() {
		c.Close()
		o.mu.Lock()
		delete(o.conns, c)
		o.mu.Unlock()
	}()
	var run Run
	var stamps string // where it says that it is alive
	lines := bufio.NewScanner(c)
	for lines.Scan() {
		f := strings.Fields(lines.Text())
		if len(f) < 2 {
			continue
		}
		ns, _ := strconv.ParseInt(f[1], 10, 64)
		at := time.Duration(ns) - o.mono
		switch f[0] {
		case "start": // start NS KEY TOKEN NODE LIFE STAMPS
			if len(f) != 7 {
				continue
			}
			stamps = filepath.Join(filepath.Dir(o.l.Addr().String()), f[6])
			token, _ := strconv.ParseUint(f[3], 10, 64)
			run = Run{Proc: f[4] + "/" + f[5], Node: f[4], Key: f[2], Token: token, Start: at, Stop: at, End: "killed"}
			o.mu.Lock()
			o.open[run.Key]++
			o.last[run.Key] = run
			if next := o.start[run.Key]; next != nil {
				close(next)
				delete(o.start, run.Key)
			}
			o.mu.Unlock()
		case "stop":
			run.Stop, run.End = max(run.Stop, at), "returned"
		}
	}
	if run.Key != "" {
		if run.End == "killed" {
			run.Stop = max(run.Stop, o.lastAlive(stamps))
		}
		os.Remove(stamps)
		o.mu.Lock()
		o.open[run.Key]--
		o.mu.Unlock()
		o.r.AddRun(run)
	}
}

// lastAlive is when a worker that is gone last said that it was alive. Where that can't be
// read, it was until now.
func (o *Observer) lastAlive(stamps string) time.Duration {
	b, err := os.ReadFile(stamps)
	if err != nil || len(b) != 8 {
		o.r.Notef("", "the end of a killed worker is not known: %s has %d bytes (%v)", stamps, len(b), err)
		return o.r.Now()
	}
	return time.Duration(binary.LittleEndian.Uint64(b)) - o.mono
}

// Worker is the main function of a worker: args are the observer's socket, the
// node that runs it, and how long it takes to stop once told ("deaf": it never
// does). Key and token come from its environment. It returns the exit code.
func Worker(args []string) int {
	if len(args) != 3 {
		fmt.Fprintln(os.Stderr, "worker SOCKET NODE STOP")
		return 2
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	c, err := net.Dial("unix", args[0])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	stamps, err := os.CreateTemp(filepath.Dir(args[0]), "alive-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	stamp := func() { writeStamp(stamps) }
	stamp()
	send := func(what, rest string) {
		fmt.Fprintf(c, "%s %d%s\n", what, monotonic(), rest)
	}
	send("start", fmt.Sprintf(" %s %s %s %s %s", os.Getenv("MIW_KEY"), os.Getenv("MIW_TOKEN"), args[1], ownBoot(), filepath.Base(stamps.Name())))
	alive := time.NewTicker(aliveEvery)
	var stops <-chan time.Time
	for {
		select {
		case <-alive.C:
			stamp()
		case <-signals:
			if args[2] == "deaf" || stops != nil {
				continue
			}
			d, err := time.ParseDuration(args[2])
			if err != nil {
				return 2
			}
			stops = time.After(d)
		case <-stops:
			send("stop", "")
			return 0
		}
	}
}

// writeStamp records that this process is alive. The file is the observer's, so the
// limit that the full-disk fault puts on the node's processes is lifted for it.
func writeStamp(f *os.File) {
	now := binary.LittleEndian.AppendUint64(nil, uint64(monotonic()))
	var limit syscall.Rlimit
	if _, err := f.WriteAt(now, 0); err != nil && syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit) == nil {
		limit.Cur = limit.Max
		_ = syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit) // the next stamp tries again
		_, _ = f.WriteAt(now, 0)
	}
}
