package harness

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

	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/platform/runreport"
)

// In the process tier, work runs in separate commands. Each reports its start and stop over a
// socket, and regularly writes a timestamp to a file, which does not wake the observer. All
// times are CLOCK_MONOTONIC, which neither wall-clock steps nor network namespaces affect. A
// killed command counts as stopped at its last timestamp, the latest time at which it provably
// ran.

// bootVariable is the environment variable that holds the boot number of a process's node,
// counting from 1.
const bootVariable = "MIW_TORTURE_LIFE"

// ownBoot identifies the boot of the node that started this command. A command restarted by
// the same boot under the same grant is not a new owner. Not every command inherits the node's
// environment, but the guard does, and it is an ancestor of all of them. A command without a
// node is its own owner.
func ownBoot() string {
	for pid := os.Getpid(); pid > 1; pid = parentOf(pid) {
		if boot := variableOf(pid, bootVariable); boot != "" {
			return boot
		}
	}
	return fmt.Sprintf("pid%d", os.Getpid())
}

// aliveEvery is the interval between timestamps, and so the precision of a killed command's
// stop time.
const aliveEvery = 5 * time.Millisecond

// Observer records the runs of the commands that call [Worker].
type Observer struct {
	r    *Recorder
	mono time.Duration // CLOCK_MONOTONIC at the start of the recording
	l    net.Listener
	wg   sync.WaitGroup

	receiving chan string // offers a node that starts a bulk run after a second without any start

	mu    sync.Mutex
	open  map[string]int           // guarded by mu; live runs by key
	conns map[net.Conn]string      // guarded by mu; the key that each runs
	start map[string]chan struct{} // guarded by mu; closed at the next start of a key
	last  map[string]Run           // guarded by mu; the latest run of a key
	bulk  map[string]int           // guarded by mu; live runs of the bulk group, by node
}

// Observe listens on a Unix socket at path.
func Observe(r *Recorder, path string) (*Observer, error) {
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("observe: %w", err)
	}
	o := &Observer{
		r: r, l: l, mono: runreport.Now() - r.Now(), open: map[string]int{}, conns: map[net.Conn]string{},
		start: map[string]chan struct{}{}, last: map[string]Run{}, bulk: map[string]int{}, receiving: make(chan string),
	}
	o.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			o.mu.Lock()
			o.conns[c] = ""
			o.mu.Unlock()
			o.wg.Go(func() { o.listen(c) })
		}
	})
	return o, nil
}

// Close stops listening. Commands that are still running count as stopped at their last
// timestamp.
func (o *Observer) Close() {
	o.l.Close()
	o.mu.Lock()
	for c := range o.conns {
		c.Close()
	}
	o.mu.Unlock()
	o.wg.Wait()
}

// Started returns the latest run of key if it started at or after since. Otherwise it waits
// for such a run until ctx is done.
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
			return Run{}, fmt.Errorf("%s has not started since %v: %w", key, since, context.Cause(ctx))
		}
	}
}

// Running returns the number of commands that are running key.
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
	var stamps string // path of the command's timestamp file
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
			o.conns[c] = run.Key
			o.open[run.Key]++
			o.last[run.Key] = run
			if next := o.start[run.Key]; next != nil {
				close(next)
				delete(o.start, run.Key)
			}
			o.mu.Unlock()
		case "process": // process NODE/LIFE
			o.listenToProcess(f[1], lines)
		case "hung":
			run.Hung = at
		case "stop":
			run.Stop, run.End = max(run.Stop, at), "returned"
		}
	}
	_ = lines.Err() // a killed command may reset the connection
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

// lastAlive returns the last timestamp of a command that has exited, or the current time if
// the file cannot be read.
func (o *Observer) lastAlive(stamps string) time.Duration {
	b, err := os.ReadFile(stamps)
	if err != nil || len(b) != 8 {
		o.r.Notef("", "stop time of a killed command is unknown: %s has %d bytes (%v)", stamps, len(b), err)
		return o.r.Now()
	}
	return time.Duration(binary.LittleEndian.Uint64(b)) - o.mono
}

// Worker is the main function of an observed command, and returns its exit code. args are the
// observer's socket, the name of the node, and how long to take to stop after SIGTERM ("deaf"
// ignores the signal). The key and the token come from the environment.
func Worker(args []string) int {
	if len(args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: worker SOCKET NODE STOP")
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
		fmt.Fprintf(c, "%s %d%s\n", what, runreport.Now(), rest)
	}
	send("start", fmt.Sprintf(" %s %s %s %s %s", os.Getenv("MIW_KEY"), os.Getenv("MIW_TOKEN"), args[1], ownBoot(), filepath.Base(stamps.Name())))
	alive := time.NewTicker(aliveEvery)
	var stops <-chan time.Time
	hang := make(chan bool, 1)
	go func() {
		var ignoresStop bool
		if _, err := fmt.Fscanln(c, &ignoresStop); err == nil {
			hang <- ignoresStop
		}
	}()
	for beats := time.Tick(tortureStallTimeout / 10); ; {
		select {
		case <-alive.C:
			stamp()
		case now := <-beats:
			_ = os.Chtimes(os.Getenv(stall.Variable), now, now) // unset without a stall timeout
		case ignoresStop := <-hang:
			send("hung", "")
			if beats = nil; ignoresStop {
				signals = nil
			}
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

// writeStamp writes the current time to f. The file belongs to the observer, so writeStamp
// lifts the limit that the full-disk fault puts on the node's processes.
func writeStamp(f *os.File) {
	now := binary.LittleEndian.AppendUint64(nil, uint64(runreport.Now()))
	if _, err := f.WriteAt(now, 0); err != nil {
		liftFileSizeLimit() // on failure the next call tries again
		_, _ = f.WriteAt(now, 0)
	}
}
