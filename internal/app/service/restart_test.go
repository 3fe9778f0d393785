//go:build unix

package service

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/config/userfile"
)

func TestMain(m *testing.M) {
	if mode := os.Getenv("RESTART_TEST"); mode != "" {
		restartOnce(mode)
		return
	}
	m.Run()
}

// restartOnce prints how the process was started, changes all of that and restarts.
func restartOnce(mode string) {
	dir, _ := os.Getwd()
	fmt.Println("start", os.Getpid(), filepath.Base(dir), os.Args[1:], os.Getenv("SECRET"))
	if os.Mkdir("restarted", 0o700) != nil { // it exists, or the directory is deleted
		return
	}
	os.Args[1] = "changed"
	err := errors.Join(os.Unsetenv("SECRET"), os.Chdir("restarted"))
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)
	switch mode {
	case "signal":
		signals <- syscall.SIGTERM
	case "pipe":
		_, err = userfile.Read("/dev/stdin")
	case "gone":
		err = os.Rename(dir, dir+"-renamed")
	case "deleted":
		err = os.RemoveAll(dir)
	}
	if err != nil {
		panic(err)
	}
	log := asynclog.Wrap(slog.New(slog.NewTextHandler(os.Stdout, nil)))
	fmt.Println("returned", Restart(errors.New("the cluster lost"), log, signals))
}

func TestRestart(t *testing.T) {
	for mode, want := range map[string]string{
		"plain":   "start PID work [a b] s3",
		"deleted": "start PID . [a b] s3",
		"signal":  "returned <nil>",
		"pipe":    "returned the cluster lost; cannot restart in place (/dev/stdin can be read only once): start the program again",
		"gone":    "returned the cluster lost; cannot restart in place (chdir ",
	} {
		t.Run(mode, func(t *testing.T) {
			self, err := os.Executable()
			cmd := exec.Command(self, "a", "b")
			cmd.Dir, cmd.Stdin = filepath.Join(t.TempDir(), "work"), strings.NewReader("join: a")
			cmd.Env = append(os.Environ(), "RESTART_TEST="+mode, "SECRET=s3")
			if err := errors.Join(err, os.Mkdir(cmd.Dir, 0o700)); err != nil {
				t.Fatal(err)
			}
			out, err := cmd.Output()
			lines := strings.Split(strings.TrimSpace(string(out)), "\n")
			if err != nil || len(lines) != 3 {
				t.Fatalf("%v; want three lines:\n%s", err, out)
			}
			want = strings.Replace(want, "PID", fmt.Sprint(cmd.Process.Pid), 1)
			if !strings.Contains(lines[1], "restarting") || !strings.HasPrefix(lines[2], want) {
				t.Errorf("want the log record and then %q:\n%s", want, out)
			}
		})
	}
}
