//go:build linux

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// roleVariable makes this program run as one of its own children. The child's only argument
// is its serverConfig in JSON.
const roleVariable = "BENCH_ROLE"

// The roles.
const (
	roleEtcd        = "etcd"
	roleNATS        = "nats"
	roleSingleton   = "singleton" // a miwnode that contends for a singleton
	roleBusyMiwnode = "busy-miwnode"
	roleBusyEtcd    = "busy-etcd"
	roleCleaner     = "cleaner"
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
	case roleSingleton:
		return serveSingleton(ctx)
	case roleBusyMiwnode:
		return serveBusyMiwnode(ctx, cfg)
	case roleBusyEtcd:
		return serveBusyEtcd(ctx, cfg)
	case roleCleaner:
		return clean(cfg.Dir)
	}
	return fmt.Errorf("unknown role %q", role)
}

// startCleaner starts a process that cleans up when the returned pipe is closed, which also
// happens if this process is killed. It kills the processes whose IDs were written to the pipe,
// and removes dir and the cgroups of the run.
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
func clean(dir string) (err error) {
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
	if limits, _ := localcluster.NewCPULimits(dir); limits != nil {
		err = limits.RemoveAll()
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return errors.Join(err, localcluster.Retry(ctx, func(context.Context) error { return os.RemoveAll(dir) })) // dying servers may still write
}

// hostTime reads a monotonic clock that all processes share.
func hostTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) // it always exists
	return time.Duration(t.Nano())
}
