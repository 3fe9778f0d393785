package recovery

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func TestWriteBackup_HoldsNoCopyOfTheState(t *testing.T) {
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

	var size byteCounter
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := WriteBackup(t.Context(), &size, state.View(), nil, nil, nil)
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; err != nil || size < 6<<20 || allocated > uint64(size) {
		t.Errorf("a backup of %d bytes allocated %d: %v", size, allocated, err)
	}
}
