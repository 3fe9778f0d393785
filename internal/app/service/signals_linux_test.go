package service_test

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
)

func TestProcess_MainContinuesAfterSIGHUP(t *testing.T) {
	if os.Getenv("HANGUP_APP") != "" {
		app, err := miwnode.New(miwnode.FromEnv())
		if err != nil {
			t.Fatal(err)
		}
		app.Singleton("mailer", func(_ context.Context, l *miwnode.Lease) error {
			app.Logger().Info("work has begun")
			<-l.Draining()
			app.Logger().Info("work has drained")
			return nil
		})
		app.Main()
		return
	}
	if testing.Short() {
		t.Skip("starts a node")
	}
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/proc/self/exe", "-test.run=^TestProcess_MainContinuesAfterSIGHUP$")
	cmd.Dir, cmd.Env = t.TempDir(), []string{"HANGUP_APP=1", "MIW_BIND=127.0.0.1:0"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	stderr, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	output := ""
	for lines := bufio.NewScanner(stderr); lines.Scan() && err == nil; {
		output += lines.Text() + "\n"
		switch line := lines.Text(); {
		case strings.Contains(line, "work has begun"):
			err = syscall.Kill(-cmd.Process.Pid, syscall.SIGHUP) // as a closed terminal does
		case strings.Contains(line, "continuing after SIGHUP"):
			err = cmd.Process.Signal(syscall.SIGTERM)
		}
	}
	if exit := cmd.Wait(); err != nil || exit != nil || !strings.Contains(output, "work has drained") {
		t.Errorf("signal: %v, exit: %v, output:\n%s", err, exit, output)
	}
}
