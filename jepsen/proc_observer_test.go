package jepsen_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// A killed command counts as running until its last timestamp.
func TestProcessObserver(t *testing.T) {
	processTier(t)
	dir, r := t.TempDir(), harness.NewRecorder(harness.Meta{})
	obs, err := harness.Observe(r, filepath.Join(dir, "s"))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "worker", filepath.Join(dir, "s"), "n1", "deaf")
	cmd.Env = []string{"MIW_KEY=k", "MIW_TOKEN=7"}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := obs.Started(t.Context(), "k", 0); err != nil {
		t.Fatal(err)
	}
	lived := r.Now()
	files, _ := filepath.Glob(filepath.Join(dir, "alive-*"))
	if len(files) != 1 {
		t.Fatalf("timestamp files: %v, want one", files)
	}
	var last []byte
	for stamps := 0; stamps < 5 && r.Now() < time.Minute; <-time.After(time.Millisecond) {
		if b, _ := os.ReadFile(files[0]); !bytes.Equal(b, last) {
			last, stamps = b, stamps+1
		}
	}
	_ = cmd.Process.Kill()
	_ = cmd.Wait() // it was killed
	dead := r.Now()
	obs.Close()
	if runs := r.Finish().Runs; len(runs) != 1 || runs[0].End != "killed" || runs[0].Stop < lived || runs[0].Stop > dead {
		t.Errorf("runs %+v, want one that was killed between %v and %v", runs, lived, dead)
	}
}
