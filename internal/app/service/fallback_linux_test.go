package service_test

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/testing/failcall"
)

// An App runs without a guard or a socket that the system does not support. Other failures stop it.
func TestProcess_Fallbacks(t *testing.T) {
	if os.Getenv("FALLBACK_APP") != "" {
		app, err := miwnode.New(miwnode.FromEnv())
		if err != nil {
			t.Fatal(err)
		}
		app.Singleton("mailer", func(context.Context, *miwnode.Lease) error {
			app.Logger().Info("sending mail")
			return nil
		})
		app.Main()
		return
	}
	if testing.Short() {
		t.Skip("starts nodes")
	}
	socket := func(errno unix.Errno) string { return failcall.Env(unix.SYS_SOCKET, unix.AF_UNIX, errno) }
	for _, test := range []struct {
		name string
		env  []string
		runs bool
		says string
	}{
		{"foreign executable", []string{failcall.Env(unix.SYS_EXECVE, 0, unix.ENOEXEC)}, true, "no guard process"},
		{"no subreapers", []string{failcall.Env(unix.SYS_PRCTL, unix.PR_GET_CHILD_SUBREAPER, unix.EINVAL)}, true, "no guard process"},
		{"no memory for a guard", []string{failcall.Env(unix.SYS_EXECVE, 0, unix.ENOMEM)}, false, "start guard process"},
		{"guard denied", []string{failcall.Env(unix.SYS_EXECVE, 0, unix.EACCES)}, false, "start guard process"},
		{"no address family", []string{socket(unix.EAFNOSUPPORT)}, true, "no local socket"},
		{"no socket files", []string{socket(unix.EOPNOTSUPP)}, true, "no local socket"},
		{"socket denied", []string{socket(unix.EACCES)}, false, "permission denied"},
		{"shared socket", []string{socket(unix.EAFNOSUPPORT), "MIW_SOCKET_MODE=0660"}, false, "need this socket"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, "/proc/self/exe", "-test.run=^TestProcess_Fallbacks$")
			cmd.Dir, cmd.Env = t.TempDir(), append(test.env, "FALLBACK_APP=1", "MIW_BIND=127.0.0.1:0")
			stderr, err := cmd.StderrPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			output, ran := "", false
			for lines := bufio.NewScanner(stderr); lines.Scan(); {
				output += lines.Text() + "\n"
				if !ran && strings.Contains(output, "sending mail") {
					ran = cmd.Process.Signal(unix.SIGTERM) == nil
				}
			}
			if err := cmd.Wait(); (err == nil) != test.runs || ran != test.runs || !strings.Contains(output, test.says) {
				t.Errorf("work ran: %t, exit: %v; want %t and %q in:\n%s", ran, err, test.runs, test.says, output)
			}
		})
	}
}
