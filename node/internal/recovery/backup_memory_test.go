package recovery

import (
	"bytes"
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// largeState returns a state whose snapshot has more than 6 MiB.
func largeState() *fsm.View {
	commands := []*fsm.Command{fsm.NewCommand(&fsm.InitCluster{ClusterId: "c", Version: fsm.Version})}
	labels := map[string]string{}
	for i := range fsm.MaxLabels {
		labels[fmt.Sprint(i)] = strings.Repeat("x", fsm.MaxLabelValueBytes)
	}
	for i := range 100 {
		commands = append(commands, fsm.NewCommand(&fsm.OpenSession{SessionId: fmt.Sprint(i), TtlMs: 10_000, Labels: fsm.LabelsOf(labels)}))
	}
	state := fsm.NewState()
	state.Apply(1, 1, &fsm.Batch{Proposals: []*fsm.Proposal{{Commands: commands}}})
	return state.View()
}

// allocatedBy returns the number of bytes that f allocates.
func allocatedBy(t *testing.T, f func() error) uint64 {
	t.Helper()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if err := f(); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestWriteBackup_HoldsNoCopyOfTheState(t *testing.T) {
	var size byteCounter
	view := largeState()
	allocated := allocatedBy(t, func() error { return WriteBackup(t.Context(), &size, view, nil, nil, nil) })
	if size < 6<<20 || allocated > uint64(size) {
		t.Errorf("a backup of %d bytes allocated %d", size, allocated)
	}
}

func TestRestore_HoldsNoCopyOfTheState(t *testing.T) {
	var backup bytes.Buffer
	view, dir := largeState(), t.TempDir()
	if err := WriteBackup(t.Context(), &backup, view, nil, nil, nil); err != nil {
		t.Fatal(err)
	}
	size := backup.Len()
	b, err := newBackupReader(&backup) // decodes the state
	if err != nil {
		t.Fatal(err)
	}
	allocated := allocatedBy(t, func() error {
		_, err := b.restore(dir, Options{})
		return err
	})
	if allocated > uint64(size/2) {
		t.Errorf("a restore of %d bytes allocated %d besides the state", size, allocated)
	}
	if restored, err := readState(filepath.Join(dir, recoveryStateFile)); err != nil || restored.View().Hash() != view.Hash() {
		t.Errorf("the restored state differs: %v", err)
	}
}
