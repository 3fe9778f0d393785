package propose

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

// A peer's batch goes into the log unchanged, so its framing must be valid.
func TestPropose_MalformedProposal(t *testing.T) {
	p := &Proposer{self: protocol.Self{NodeID: "n1", Boot: 3}, clock: clock.NewFake(1, 0), window: window{low: 1, next: 5}}
	good := p.appendProposal(nil, []*command{{seq: 2, body: []byte{1, 2}}, {seq: 300, body: nil}})
	me := protocol.Sender{NodeID: "n1", Boot: 3}
	if _, err := checkProposal(good, 2, me); err != nil {
		t.Errorf("a good one: %v", err)
	}
	for name, bad := range map[string][]byte{
		"empty":        {},
		"cut":          good[:len(good)-1],
		"trailing":     append(append([]byte{}, good...), 0x10, 1),
		"two":          append(append([]byte{}, good...), good...),
		"not a record": {0x10, 1},
		"field 6":      {0x0a, 2, 0x30, 1},
	} {
		if _, err := checkProposal(bad, 2, me); !errors.Is(err, fsm.ErrInvalidArgument) {
			t.Errorf("%s: %v, want ErrInvalidArgument", name, err)
		}
	}
	if _, err := checkProposal(good, 3, me); !errors.Is(err, fsm.ErrInvalidArgument) {
		t.Errorf("3 commands announced, 2 there: %v, want ErrInvalidArgument", err)
	}
	// A peer may propose only for its own node ID and boot.
	for _, other := range []protocol.Sender{{NodeID: "n2", Boot: 3}, {NodeID: "n1", Boot: 2}, {NodeID: "n1", Boot: 4}, {}} {
		if _, err := checkProposal(good, 2, other); !errors.Is(err, fsm.ErrPermissionDenied) {
			t.Errorf("from %+v: %v, want ErrPermissionDenied", other, err)
		}
	}
	// If a field is repeated, the last value wins, as in protobuf decoding.
	twice := append([]byte{}, good...)
	twice = append(twice, 0x0a, 2, 'n', '2') // node_id again, inside the proposal
	twice[1] += 4
	if _, err := checkProposal(twice, 2, me); !errors.Is(err, fsm.ErrPermissionDenied) {
		t.Errorf("another name hidden behind the right one: %v, want ErrPermissionDenied", err)
	}
}

func mustMarshal(t *testing.T, m proto.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Directly encoded proposals, concatenated, decode as one batch.
func TestPropose_Encoding(t *testing.T) {
	p := &Proposer{self: protocol.Self{NodeID: "n1", Boot: 3}, clock: clock.NewFake(1, 0), window: window{low: 7, next: 9}}
	body := []byte{0x52, 0} // an InitCluster without content
	data := p.appendProposal(nil, []*command{{seq: 7, body: body}, {seq: 1 << 40, body: body}})
	p.self.NodeID = "another"
	data = p.appendProposal(data, []*command{{seq: 8, body: body}})
	data = fsm.AppendStamp(data, 12345)
	b, err := fsm.DecodeBatch(data)
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(b.Stamp)
	for _, p := range b.Proposals {
		got += fmt.Sprintf(" %s/%d low %d v%d:", p.NodeId, p.Boot, p.LowWater, p.Version)
		for _, c := range p.Commands {
			got += fmt.Sprintf(" %d %T", c.Seq, fsm.OpOf(c))
		}
	}
	want := "12345 n1/3 low 7 v1: 7 *fsmpb.InitCluster 1099511627776 *fsmpb.InitCluster another/3 low 7 v1: 8 *fsmpb.InitCluster"
	if got != want {
		t.Errorf("decoded %s\nwant    %s", got, want)
	}
}

// The low-water mark follows the finished IDs, in whatever order they finish.
func TestPropose_Window(t *testing.T) {
	w := window{low: 1, next: 1}
	for range 5 {
		w.take()
	}
	for _, step := range []struct{ finish, low uint64 }{{2, 1}, {4, 1}, {1, 3}, {1, 3}, {9, 3}, {3, 5}, {5, 6}} {
		if w.finish(step.finish); w.low != step.low {
			t.Errorf("after %d: low %d, want %d", step.finish, w.low, step.low)
		}
	}
	if len(w.finished) != 0 {
		t.Errorf("%d IDs left above the mark", len(w.finished))
	}
}
