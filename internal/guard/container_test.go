//go:build linux

package guard_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/guard"
)

// containerMain is the first process of a new pid namespace, or its child.
func containerMain(mode string, args []string) {
	check := func(err error) {
		if err != nil {
			fmt.Println(mode+":", err)
			os.Exit(1)
		}
	}
	become := func(args ...string) {
		check(syscall.Exec("/proc/self/exe", append([]string{os.Args[0], "stand-in", "container"}, args...), os.Environ()))
	}
	switch mode {
	case "mount":
		check(unix.Mount("proc", "/proc", "proc", 0, ""))
		become(args...)
	case "init":
		cmd := exec.Command("/proc/self/exe", append([]string{"stand-in", "container"}, args...)...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
		check(cmd.Run())
	case "reap":
		check(checkReaping())
		fmt.Println("reaped")
	case "own", "own-then-exec":
		g, err := guard.Start(guard.Config{Dir: args[0]})
		check(err)
		check(g.Feed(guard.Feed{StopAt: guard.BootTime() + time.Minute, KillAt: guard.BootTime() + time.Minute}))
		_, err = g.Spawn(context.Background(), guard.Spec{Argv: childArgv("+", "name=daemon", "setsid", "orphan"), Key: "k", Stdout: os.Stdout})
		check(err)
		if mode == "own-then-exec" {
			_, err = os.Stdin.Read(make([]byte, 1))
			check(err)
			check(syscall.Kill(g.PID(), syscall.SIGSTOP))
			become("kill-guard", strconv.Itoa(g.PID()))
		}
		io.Copy(io.Discard, os.Stdin)
	case "kill-guard": // the watchdog first, so that the daemon survives
		titles, _ := filepath.Glob("/proc/[0-9]*/cmdline")
		for _, path := range titles {
			var pid int
			if title, _ := os.ReadFile(path); string(title) == "miw-watch\x00" {
				fmt.Sscanf(path, "/proc/%d/", &pid)
				check(syscall.Kill(pid, syscall.SIGKILL))
			}
		}
		pid, _ := strconv.Atoi(args[0])
		check(syscall.Kill(pid, syscall.SIGKILL))
		_, err := syscall.Wait4(pid, nil, 0, nil)
		check(err)
		fmt.Println("guard killed")
		io.Copy(io.Discard, os.Stdin)
	}
}

// checkReaping leaves a child of its own uncollected until a younger orphan has been reaped.
func checkReaping() error {
	own := exec.Command("sh", "-c", "exit 7")
	if err := own.Start(); err != nil {
		return err
	}
	if err := unix.Waitid(unix.P_PID, own.Process.Pid, new(unix.Siginfo), unix.WEXITED|unix.WNOWAIT, nil); err != nil {
		return err
	}
	out, err := exec.Command("sh", "-c", "sleep 0.1 & printf $!").Output()
	if err != nil {
		return err
	}
	for end := guard.BootTime() + waitTimeout/2; ; unix.Poll(nil, 20) {
		if _, err := os.Stat("/proc/" + string(out)); errors.Is(err, os.ErrNotExist) {
			break
		}
		if guard.BootTime() > end {
			return errors.New("the orphan is still a zombie")
		}
	}
	if err := own.Wait(); own.ProcessState.ExitCode() != 7 {
		return fmt.Errorf("Wait returned %v, want exit status 7", err)
	}
	return nil
}

type container struct {
	cmd   *exec.Cmd
	stdin io.Writer
	out   *output
}

func startContainer(t *testing.T, args ...string) container {
	t.Helper()
	c := container{cmd: exec.Command("/proc/self/exe", append([]string{"stand-in", "container", "mount"}, args...)...), out: newOutput(t)}
	c.cmd.Stdout, c.cmd.Stderr = c.out.w, logWriter(t)
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID, Unshareflags: unix.CLONE_NEWNS}
	var err error
	if c.stdin, err = c.cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := c.cmd.Start(); errors.Is(err, syscall.EPERM) {
		t.Skip("creating a pid namespace needs root")
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.kill)
	return c
}

func (c container) kill() {
	c.cmd.Process.Kill()
	c.cmd.Wait()
}

func (c container) expect(t *testing.T, prefixes ...string) {
	t.Helper()
	for _, want := range prefixes {
		if got := c.out.line(t); !strings.HasPrefix(got, want) {
			t.Fatalf("container printed %q, want %q", got, want)
		}
	}
}

func TestProcess_InitReapsOnlyOrphans(t *testing.T) {
	startContainer(t, "reap").expect(t, "reaped")
}

// Commands in another pid namespace are proved dead only by the exit of an owner that was its PID 1.
func TestProcess_ContainerRestart(t *testing.T) {
	wantLeft := func(t *testing.T, dir string, want int) {
		t.Helper()
		left, err := guard.KillOrphans(dir, waitTimeout)
		if err != nil || len(left) != want || want > 0 && left[0].Key != "k" {
			t.Fatalf("KillOrphans: %v, %v; want %d", left, err, want)
		}
	}
	t.Run("owner is PID 1", func(t *testing.T) {
		dir := t.TempDir()
		c := startContainer(t, "own", dir)
		c.expect(t, "up ", "up ")
		c.kill()
		wantLeft(t, dir, 0)
	})
	t.Run("owner is not PID 1", func(t *testing.T) {
		dir := t.TempDir()
		// The first container leaves a free init.lock behind.
		for _, args := range [][]string{{"own", dir}, {"init", "own", dir}} {
			c := startContainer(t, args...)
			c.expect(t, "up ", "up ")
			c.kill()
		}
		wantLeft(t, dir, 1)
	})
	t.Run("PID 1 outlives its guard", func(t *testing.T) {
		dir := t.TempDir()
		c := startContainer(t, "own-then-exec", dir)
		c.expect(t, "up ", "up ")
		fmt.Fprintln(c.stdin)
		c.expect(t, "guard killed")
		wantLeft(t, dir, 1)
		c.kill()
		wantLeft(t, dir, 0)
	})
}
