//go:build linux

package guard

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// link is the owner's connection to one guard process.
type link struct {
	pid    int
	start  uint64
	mark   string
	conn   *net.UnixConn
	cmd    *exec.Cmd
	ended  chan struct{} // closed when the process has exited and all its messages were handled
	err    error         // result of Wait; set before ended is closed
	killed atomic.Bool   // killed by the owner

	mu     sync.Mutex
	queue  []outgoing    // guarded by mu
	closed bool          // guarded by mu
	work   chan struct{} // capacity 1
}

// outgoing is a queued message. Its descriptors are closed once it is sent.
type outgoing struct {
	frame []byte
	files []int
	feed  *feedMessage // nil for other messages
}

// launch starts a guard process and waits until it is ready.
func (g *Guard) launch() (*link, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("make control socket: %w", err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "guard"), os.NewFile(uintptr(pair[1]), "node")
	defer ours.Close()
	defer theirs.Close()
	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return nil, fmt.Errorf("open own pidfd (needs Linux 5.3): %w", err)
	}
	me := os.NewFile(uintptr(self), "pidfd")
	defer me.Close()
	stat, err := readProc(os.Getpid())
	if err != nil {
		return nil, fmt.Errorf("read own process (needs /proc): %w", err)
	}
	fc, err := net.FileConn(ours)
	if err != nil {
		return nil, fmt.Errorf("use control socket: %w", err)
	}
	conn := fc.(*net.UnixConn)
	// A command can use this process's terminal only if it is in the same Unix session.
	group := &syscall.SysProcAttr{Setsid: true}
	if g.cfg.Inherit {
		if tty := openTerminal(); tty >= 0 {
			unix.Close(tty)
			group = &syscall.SysProcAttr{Setpgid: true}
		}
	}
	cmd := &exec.Cmd{
		Path:        "/proc/self/exe",
		Args:        []string{filepath.Base(os.Args[0]) + ": guard"},
		Env:         guardEnv(os.Environ()),
		Stderr:      g.cfg.Stderr,
		ExtraFiles:  []*os.File{theirs, me},
		SysProcAttr: group,
	}
	if err := cmd.Start(); err != nil {
		conn.Close()
		if errors.Is(err, unix.ENOEXEC) {
			return nil, fmt.Errorf("%w: the kernel cannot execute this program, as under an emulator: %w", ErrUnsupported, err)
		}
		return nil, fmt.Errorf("start guard process: %w", err)
	}
	theirs.Close()
	l := &link{pid: cmd.Process.Pid, conn: conn, cmd: cmd, ended: make(chan struct{}), work: make(chan struct{}, 1)}
	init := &initMessage{Version: protocolVersion, Dir: rawString(g.cfg.Dir), Inherit: g.cfg.Inherit, Owner: os.Getpid(), OwnerStart: stat.start, Notes: g.style}
	if g.cfg.Dir == "" {
		init.Mark = g.mark
	}
	in, err := l.handshake(init, readyTimeout)
	if err != nil {
		cmd.Process.Kill()
		cmd.Wait()
		conn.Close()
		return nil, fmt.Errorf("start guard process: %w", err)
	}
	go l.write()
	go l.follow(g, in)
	return l, nil
}

// handshake sends the init message and waits for the guard's response.
func (l *link) handshake(init *initMessage, within time.Duration) (in *bufio.Reader, err error) {
	defer func() {
		if errors.Is(err, os.ErrDeadlineExceeded) { // the original error only names a socket and suggests no remedy
			err = fmt.Errorf("no response within %v, so nothing was run: this machine is overloaded or out of memory; reduce the load and retry", within)
		}
	}()
	if err := l.conn.SetDeadline(time.Now().Add(within)); err != nil {
		return nil, err
	}
	frame, err := appendFrame(nil, message{Init: init})
	if err != nil {
		return nil, err
	}
	if _, err := l.conn.Write(frame); err != nil {
		return nil, err
	}
	in = bufio.NewReader(l.conn)
	m, err := readMessage(in)
	switch {
	case err != nil:
		return nil, fmt.Errorf("no response: %w", err)
	case m.Failed != nil:
		return nil, failure(m.Failed)
	case m.Ready == nil:
		return nil, fmt.Errorf("%w: not ready", errFrame)
	}
	l.mark, l.start = m.Ready.Mark, m.Ready.Start
	return in, l.conn.SetDeadline(time.Time{})
}

// readMessage reads one frame.
func readMessage(in *bufio.Reader) (m message, err error) {
	var head [frameHeader]byte
	if _, err := io.ReadFull(in, head[:]); err != nil {
		return m, err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n > maxFrame {
		return m, fmt.Errorf("%w: length %d", errFrame, n)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(in, body); err != nil {
		return m, err
	}
	if err := json.Unmarshal(body, &m); err != nil {
		return m, fmt.Errorf("%w: %w", errFrame, err)
	}
	return m, nil
}

// follow reads messages until the guard closes the socket, then waits for its process.
func (l *link) follow(g *Guard, in *bufio.Reader) {
	var err error
	for {
		var m message
		if m, err = readMessage(in); err != nil {
			break
		}
		g.handleMessage(l, m)
	}
	if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
		l.kill() // protocol error
	}
	l.err = l.cmd.Wait()
	l.mu.Lock()
	l.closed = true
	for _, o := range l.queue {
		closeFiles(o.files)
	}
	l.queue = nil
	close(l.work)
	l.mu.Unlock()
	l.conn.Close()
	close(l.ended)
}

// put queues a message and, unless it returns an error, takes ownership of the descriptors. A
// feed replaces a feed at the end of the queue, unless that one has expired.
func (l *link) put(m message, files []int) error {
	frame, err := appendFrame(nil, m)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return ErrGuardDied
	}
	o := outgoing{frame: frame, files: files, feed: m.Feed}
	if n := len(l.queue); n > 0 && supersedes(o.feed, l.queue[n-1].feed) {
		l.queue[n-1] = o
	} else {
		l.queue = append(l.queue, o)
	}
	syncutil.Notify(l.work)
	return nil
}

// supersedes reports whether next can be sent in place of queued. If queued has expired by then, the
// guard must see it, because it stops the running commands.
func supersedes(next, queued *feedMessage) bool {
	return next != nil && queued != nil && next.At < queued.StopAt
}

// write sends the queued messages. It has its own goroutine, so that a guard that does not
// read blocks no caller.
func (l *link) write() {
	for range l.work {
		for {
			l.mu.Lock()
			if len(l.queue) == 0 {
				l.mu.Unlock()
				break
			}
			o := l.queue[0]
			l.queue = l.queue[1:]
			l.mu.Unlock()
			err := l.transmit(o)
			closeFiles(o.files)
			if err != nil {
				break // the reader gets the same error
			}
		}
	}
}

// transmit sends one message. The descriptors go with its first bytes.
func (l *link) transmit(o outgoing) error {
	b := o.frame
	for files := range slices.Chunk(o.files, maxRights) {
		if _, _, err := l.conn.WriteMsgUnix(b[:1], unix.UnixRights(files...), nil); err != nil {
			return err
		}
		b = b[1:]
	}
	_, err := l.conn.Write(b)
	return err
}

// kill sends SIGKILL to the guard process.
func (l *link) kill() {
	l.killed.Store(true)
	l.cmd.Process.Kill()
}

func closeFiles(files []int) {
	for _, f := range files {
		unix.Close(f)
	}
}

// stripEnv returns env without the named variables.
func stripEnv(env []string, names ...string) (out []string) {
next:
	for _, v := range env {
		for _, n := range names {
			if strings.HasPrefix(v, n+"=") {
				continue next
			}
		}
		out = append(out, v)
	}
	return out
}
