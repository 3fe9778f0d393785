package bootstrap

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

func TestBootstrapSet(t *testing.T) {
	peer := func(id string, expect uint32, committedTo, cluster string) *nodepb.Peer {
		return &nodepb.Peer{NodeId: id, Expect: expect, PromisedTo: committedTo, ClusterId: cluster}
	}
	for _, c := range []struct {
		name  string
		self  *nodepb.Peer
		peers []*nodepb.Peer
		n     int
		want  string
	}{
		{"alone and meant to be", peer("a", 1, "", ""), nil, 1, "a"},
		{"joins only", peer("a", 0, "", ""), []*nodepb.Peer{peer("b", 0, "", "")}, 0, ""},
		{"too few", peer("b", 3, "", ""), []*nodepb.Peer{peer("a", 3, "", "")}, 3, ""},
		{"enough", peer("b", 3, "", ""), []*nodepb.Peer{peer("c", 3, "", ""), peer("a", 3, "", "")}, 3, "a b c"},
		{"more than enough: the smallest", peer("b", 3, "", ""), []*nodepb.Peer{peer("d", 3, "", ""), peer("c", 3, "", ""), peer("a", 3, "", "")}, 3, "a b c"},
		{"a peer that expects another number does not count", peer("b", 3, "", ""), []*nodepb.Peer{peer("c", 5, "", ""), peer("a", 3, "", "")}, 3, ""},
		{"a peer that only joins does not count", peer("b", 2, "", ""), []*nodepb.Peer{peer("a", 0, "", "")}, 2, ""},
		{"there is a cluster", peer("b", 2, "", ""), []*nodepb.Peer{peer("a", 2, "", ""), peer("c", 2, "", "X")}, 2, ""},
		{"one is committed elsewhere", peer("a", 2, "", ""), []*nodepb.Peer{peer("b", 2, "Y", "")}, 2, ""},
		{"one outside the set is committed", peer("a", 2, "", ""), []*nodepb.Peer{peer("b", 2, "", ""), peer("c", 2, "Y", "")}, 2, ""},
		{"one is stopping", peer("a", 2, "", ""), []*nodepb.Peer{{NodeId: "b", Expect: 2, Leaving: true}, peer("c", 2, "", "")}, 2, "a c"},
	} {
		var got []string
		for _, p := range bootstrapSet(c.self, c.peers, c.n) {
			got = append(got, p.NodeId)
		}
		if s := strings.Join(got, " "); s != c.want {
			t.Errorf("%s: %q, want %q", c.name, s, c.want)
		}
	}
}

// A commitment is made once, survives a restart, and is released only by proof that its
// initiator has given up.
func TestCommitment_SurvivesRestartUntilAbandoned(t *testing.T) {
	dir := t.TempDir()
	open := func() *Store {
		f := &datadir.Dir{Root: dir}
		ident, err := datadir.OpenIdentity(f, "c", "k", false)
		if err != nil {
			t.Fatal(err)
		}
		p, err := OpenStore(f, ident)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	x := Commitment{ClusterID: "X", Initiator: "a", Members: []string{"a", "b"}}
	y := Commitment{ClusterID: "Y", Initiator: "b", Members: []string{"b", "c"}}
	if err := open().Commit(x); err != nil {
		t.Fatal(err)
	}
	p := open()
	if got := fmt.Sprint(p.Get().ClusterID, p.Get().Members); got != "X[a b]" {
		t.Errorf("after a restart the commitment is %s", got)
	}
	if err := p.Commit(x); err != nil {
		t.Errorf("the same commitment again: %v", err)
	}
	if err := p.Commit(y); err == nil {
		t.Error("a second commitment was made")
	}
	if err := p.Commit(Commitment{ClusterID: "W", Initiator: "a"}); err == nil {
		t.Error("a delayed request of the same initiator replaced the commitment")
	}
	if err := p.Release("b", []string{"X"}); err != nil || p.Get().ClusterID != "X" {
		t.Errorf("released by the word of another: %v", err)
	}
	if err := p.Release("a", []string{"W"}); err != nil || p.Get().ClusterID != "X" {
		t.Errorf("released by another attempt's end: %v", err)
	}
	if err := p.Release("a", []string{"W", "X"}); err != nil || p.Get().ClusterID != "" {
		t.Errorf("not released: %v", err)
	}
	if err := p.Commit(y); err != nil {
		t.Errorf("a commitment after the release: %v", err)
	}
	if err := p.Abandon("Y"); err != nil {
		t.Fatal(err)
	}
	if now := open().Get(); now.ClusterID != "" || fmt.Sprint(now.Abandoned) != "[Y]" {
		t.Errorf("after abandoning: %+v", now)
	}
}

// A node that has lost its commitment file is not uncommitted. A node that belongs to a
// cluster no longer needs the file.
func TestCommitment_FileLost(t *testing.T) {
	f := &datadir.Dir{Root: t.TempDir()}
	open := func() (*datadir.Identity, *Store, error) {
		t.Helper()
		ident, err := datadir.OpenIdentity(f, "", "k", false)
		if err != nil {
			t.Fatal(err)
		}
		p, err := OpenStore(f, ident)
		return ident, p, err
	}
	lose := func() {
		t.Helper()
		if err := os.Remove(f.Path(datadir.CommitmentFile)); err != nil {
			t.Fatal(err)
		}
	}
	_, p, err := open()
	if err != nil {
		t.Fatalf("without a commitment: %v", err)
	}
	x := Commitment{ClusterID: "X", Initiator: "a", Members: []string{"a", "b"}}
	if err := p.Commit(x); err != nil {
		t.Fatal(err)
	}
	lose()
	if _, _, err = open(); !errors.Is(err, datadir.ErrDamaged) || !strings.Contains(err.Error(), "promise.json is missing, but this node has committed to a bootstrap set") {
		t.Fatalf("without the commitment file: %v", err)
	}
	if err := f.Write(datadir.CommitmentFile, Commitment{Format: datadir.Format, ClusterID: "X", Initiator: "a"}); err != nil {
		t.Fatal(err)
	}
	ident, p, err := open()
	if err != nil {
		t.Fatalf("with the file restored: %v", err)
	}
	if p.Get().ClusterID != "X" {
		t.Errorf("restored as %+v", p.Get())
	}
	if err := ident.Adopt("X"); err != nil {
		t.Fatal(err)
	}
	lose()
	if _, _, err = open(); err != nil {
		t.Errorf("a member without its commitment: %v", err)
	}
}

// No commitment is made if the identity file cannot record it.
func TestCommitment_IdentityNotWritable(t *testing.T) {
	f := &datadir.Dir{Root: t.TempDir()}
	ident, err := datadir.OpenIdentity(f, "", "k", false)
	if err != nil {
		t.Fatal(err)
	}
	p, err := OpenStore(f, ident)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(f.Path(datadir.IdentityFile+".tmp"), 0o700); err != nil { // blocks the new file
		t.Fatal(err)
	}
	for range 2 {
		if err := p.Commit(Commitment{ClusterID: "X", Initiator: "a", Members: []string{"a", "b"}}); err == nil {
			t.Error("a commitment was made that the identity does not record")
		}
	}
}
