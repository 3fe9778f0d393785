package deploy

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestSystemdUnit(t *testing.T) {
	unit := read(t, "miwnode.service")
	start := values(unit, "ExecStart=")
	checkConfig(t, append(values(unit, "Environment="), "MIW_JOIN=miwnode.example.com"), start[1:])

	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		t.Skip("systemd-analyze is not installed")
	}
	path := write(t, filepath.Join(t.TempDir(), "miwnode.service"), strings.ReplaceAll(unit, start[0], miwnode()))
	// A misspelled key is only a warning, and warnings about other units are not ours.
	out, err := exec.Command("systemd-analyze", "verify", path).CombinedOutput()
	if err != nil || strings.Contains(string(out), "miwnode.service") {
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}
}
