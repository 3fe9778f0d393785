package checksum

import (
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
)

// recorderHolding returns a recorder that has loaded a state at revision 1 with one lease.
func recorderHolding(key string) *Recorder {
	session := strings.Repeat("a", 32)
	state := fsm.NewState()
	state.Apply(1, 1, &fsm.Batch{Proposals: []*fsm.Proposal{{NodeId: "n1", Boot: 1, Commands: []*fsm.Command{
		fsm.NewCommand(&fsm.InitCluster{ClusterId: "c", Version: 1}),
		fsm.NewCommand(&fsm.OpenSession{SessionId: session, TtlMs: 10_000}),
		fsm.NewCommand(&fsm.Acquire{SessionId: session, Key: key}),
	}}}})
	r := new(Recorder)
	r.Loaded(state.View())
	return r
}

// A change of these values would stop nodes during a rolling upgrade.
func TestChecksum_IsStable(t *testing.T) {
	r := recorderHolding("k")
	r.Applied(&raft.Log{Index: 2, Term: 1, Data: []byte("data")}, nil)
	if got, want := r.History().Last(), (Sum{2, 63930190, 1706515872}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestChecksum_SeesLeasesOfSnapshot(t *testing.T) {
	for key, want := range map[string]bool{"k": false, "other": true} {
		if got := recorderHolding("k").History().contradicts(recorderHolding(key).History().Summarize(0, 9)); got != want {
			t.Errorf("%s: differs = %v", key, got)
		}
	}
}

func TestChecksum_MismatchOutlastsHistory(t *testing.T) {
	own, peer := recorderHolding("k"), recorderHolding("k")
	var m Mismatches
	differs := func() bool {
		h := own.History()
		return m.Update("peer", h, peer.History().Summarize(h.First(), h.Last().Revision))
	}
	own.Applied(&raft.Log{Index: 2}, nil)
	if differs() {
		t.Error("a peer that lags differs")
	}
	for i := range uint64(3 * checksumsKept) {
		own.Applied(&raft.Log{Index: 3 + i}, nil)
		peer.Applied(&raft.Log{Index: 3 + i}, nil)
		if !differs() {
			t.Fatalf("no mismatch %d entries after one that the peer lacks", i)
		}
	}
	if n := len(own.History().sums); n > 2*checksumsKept {
		t.Errorf("%d checksums kept", n)
	}
	if peer = recorderHolding("k"); differs() {
		t.Error("a rebuilt peer differs")
	}
}
