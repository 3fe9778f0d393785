package main

import (
	"bufio"
	"context"
	"go/format"
	"log"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestMain runs the program instead of the tests if EMBED_MAIN is set.
func TestMain(m *testing.M) {
	if os.Getenv("EMBED_MAIN") == "" {
		m.Run()
		return
	}
	log.Println("main starts")
	main()
}

func TestReadmeShowsTheWholeProgram(t *testing.T) {
	source, err := os.ReadFile("main.go")
	if err != nil {
		t.Fatal(err)
	}
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(readme), "\n```go\n"+string(source)+"```\n") {
		t.Error("README.md has no block that equals main.go")
	}
	formatted, err := format.Source(source)
	if lines := strings.Count(string(formatted), "\n"); err != nil || lines > 25 {
		t.Errorf("the formatted program has %d lines, want at most 25 (%v)", lines, err)
	}
}

func TestProcess_WorksWithoutSettings(t *testing.T) {
	if testing.Short() || runtime.GOOS != "linux" {
		t.Skip("starts a node with a guard")
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, self)
	cmd.Dir, cmd.Env = t.TempDir(), []string{"EMBED_MAIN=1"}
	stderr, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	output, stopped := "", false
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		output += lines.Text() + "\n"
		if !stopped && strings.Contains(output, "sending mail") && strings.Contains(output, "writing the report") {
			stopped = cmd.Process.Signal(syscall.SIGTERM) == nil
		}
	}
	if err := cmd.Wait(); err != nil || !stopped || strings.Count(output, "main starts") != 1 || strings.Contains(output, "no guard") || strings.Contains(output, "ERROR") {
		t.Errorf("want one start with a guard, both jobs and a clean exit; got %v:\n%s", err, output)
	}
}
