//go:build linux

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// roleVariable makes this program run as one of its own children. The child's only argument
// is its serverConfig in JSON.
const roleVariable = "BENCH_ROLE"

// The roles.
const (
	roleEtcd      = "etcd"
	roleNATS      = "nats"
	roleEmbedded  = "embedded"  // a miwnode that runs callers on request
	roleSingleton = "singleton" // a miwnode that contends for a singleton
	roleCleaner   = "cleaner"
)

func childCommand(role string, cfg serverConfig) *exec.Cmd {
	arg, _ := json.Marshal(cfg) // it has only strings and numbers
	cmd := exec.Command("/proc/self/exe", string(arg))
	cmd.Args[0] = "bench-" + role
	cmd.Env = append(os.Environ(), roleVariable+"="+role)
	return cmd
}

func runChild(role string) error {
	var cfg serverConfig
	if err := json.Unmarshal([]byte(os.Args[len(os.Args)-1]), &cfg); err != nil {
		return fmt.Errorf("%s is for internal use: %w", roleVariable, err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	switch role {
	case roleEtcd:
		return serveEtcd(ctx, cfg)
	case roleNATS:
		return serveNATS(ctx, cfg)
	case roleEmbedded, roleSingleton:
		return serveEmbedded(ctx, role)
	case roleCleaner:
		return clean(cfg.Dir)
	}
	return fmt.Errorf("unknown role %q", role)
}

// startCleaner starts a process that cleans up when the returned pipe is closed, which also
// happens if this process is killed. It kills the processes whose IDs were written to the pipe,
// and removes dir.
func startCleaner(dir string) (pipe io.WriteCloser, wait func() error, err error) {
	cmd := childCommand(roleCleaner, serverConfig{Dir: dir})
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Stderr = os.Stderr
	if pipe, err = cmd.StdinPipe(); err != nil {
		return nil, nil, err
	}
	return pipe, cmd.Wait, cmd.Start()
}

// clean is the process of startCleaner.
func clean(dir string) error {
	var handles []int // unlike an ID, a handle never comes to mean another process
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		pid, _ := strconv.Atoi(lines.Text())
		if fd, err := unix.PidfdOpen(pid, 0); err == nil {
			handles = append(handles, fd)
		}
	}
	for _, fd := range handles {
		_ = unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) // most have exited
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return retry(ctx, func(context.Context) error { return os.RemoveAll(dir) }) // dying servers may still write
}

// lastPort starts below the range of outgoing connections, so that none takes a server's port.
var lastPort = 10_000 + rand.IntN(15_000)

// freeAddr returns a loopback address that is free for TCP and UDP.
func freeAddr() (addr string, err error) {
	for range 1000 {
		lastPort++
		addr = "127.0.0.1:" + strconv.Itoa(lastPort)
		var tcp, udp io.Closer
		if tcp, err = net.Listen("tcp", addr); err != nil {
			continue
		}
		udp, err = net.ListenPacket("udp", addr)
		_ = tcp.Close()
		if err == nil {
			return addr, udp.Close()
		}
	}
	return "", err
}

// family returns pid and the IDs of its descendants, such as a node's guard.
func family(pid int) []int {
	pids := []int{pid}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, list := range lists {
		text, _ := os.ReadFile(list) // the thread may have exited
		for field := range strings.FieldsSeq(string(text)) {
			if child, err := strconv.Atoi(field); err == nil {
				pids = append(pids, family(child)...)
			}
		}
	}
	return pids
}

// cpuTime returns the user and system time of the processes. It reads their CPU clocks, because
// the 10ms ticks in /proc are too coarse for an idle server.
func cpuTime(pids []int) (time.Duration, error) {
	var sum time.Duration
	for _, pid := range pids {
		var t unix.Timespec
		if err := unix.ClockGettime(int32(^pid<<3|2), &t); err != nil { // as clock_getcpuclockid(3)
			return 0, fmt.Errorf("CPU time of process %d: %w", pid, err)
		}
		sum += time.Duration(t.Nano())
	}
	return sum, nil
}

// residentMB returns the resident memory of a process.
func residentMB(pid int) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, err
	}
	var size, pages int
	_, err = fmt.Sscan(string(text), &size, &pages)
	return float64(pages*os.Getpagesize()) / (1 << 20), err
}

// hostTime reads a monotonic clock that all processes share.
func hostTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) // it always exists
	return time.Duration(t.Nano())
}
