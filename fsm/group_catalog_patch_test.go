package fsm_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// patchTo returns the difference between a stored catalog and specs, and the parts of specs.
func (l *testLog) patchTo(base string, specs []fsm.Spec) (*fsm.PatchCatalog, []*fsm.PutCatalog) {
	l.t.Helper()
	_, parts, err := fsm.NewCatalog(specs)
	c, ok := l.state.View().Catalog(base)
	if err != nil || !ok {
		l.t.Fatalf("the base is stored: %v; the new catalog: %v", ok, err)
	}
	return c.Patch(parts), parts
}

// A patch leaves the same state as the parts of its catalog.
func TestPatchCatalog_EqualsParts(t *testing.T) {
	testenv.SkipSlow(t)
	for name, size := range map[string]struct{ keys, bytes, rounds int }{"small": {40, 6, 200}, "several parts": {6000, 380, 3}} {
		t.Run(name, func(t *testing.T) {
			r, patched, whole := rand.New(rand.NewPCG(1, 2)), newLogAt(t, 16), newLogAt(t, 16)
			keys := paddedKeys(size.keys, size.bytes)
			specs, base := specsOf(keys...), patched.catalog(keys...)
			whole.catalog(keys...)
			for round := range size.rounds {
				for range 1 + r.IntN(3) {
					i := r.IntN(len(specs))
					specs[i] = []fsm.Spec{
						{Key: keys[i]},
						{Key: keys[i], Weight: 2},
						{Key: keys[i], DisplayName: fmt.Sprint(round)},
						{Key: keys[i], Labels: []fsm.Label{{Key: "l", Value: fmt.Sprint(round % 3)}}},
						{}, // removed
					}[r.IntN(5)]
				}
				op, parts := patched.patchTo(base, slices.DeleteFunc(slices.Clone(specs), func(s fsm.Spec) bool { return s.Key == "" }))
				if op == nil || len(op.Removed)+len(op.Workloads) > 3 {
					t.Fatalf("round %d: the patch is %v", round, op)
				}
				patched.batch(&fsm.Proposal{Commands: []*fsm.Command{fsm.NewCommand(op)}})
				var commands []*fsm.Command
				for _, part := range parts {
					commands = append(commands, fsm.NewCommand(part))
				}
				whole.batch(&fsm.Proposal{Commands: commands})
				base = op.Hash
				if !bytes.Equal(snapshotBytes(t, patched.state.View()), snapshotBytes(t, whole.state.View())) {
					t.Fatalf("round %d: the states differ", round)
				}
			}
			reload(t, patched.state)
		})
	}
}

func TestPatch_OnlyIfSmall(t *testing.T) {
	l, keys := newLogAt(t, 16), paddedKeys(10_000, 380)
	for _, c := range []struct {
		base, next []string
		want       bool
	}{
		{keys[:100], keys[20:120], true},
		{keys[:100], keys[30:130], false},
		{keys[:100], nil, false},
		{keys, keys[2500:], true},
		{keys, keys[2600:], false}, // too large for a command
	} {
		op, _ := l.patchTo(l.catalog(c.base...), specsOf(c.next...))
		if (op != nil) != c.want {
			t.Errorf("from %d keys to %d: a patch: %v", len(c.base), len(c.next), op != nil)
		} else if op != nil {
			l.done(op)
		}
	}
}

func TestPatchCatalog_Refused(t *testing.T) {
	l := newLogAt(t, 16)
	base, full := l.catalog("a", "b"), l.catalog(paddedKeys(fsm.MaxWorkloads, 6)...)
	hash, incomplete := fsm.CatalogHash(specsOf("b", "c")), strings.Repeat("0a", 32)
	l.done(&fsm.PutCatalog{Hash: incomplete, Parts: 2, Workloads: wireSpecsOf("a", "b")})
	var heavy []*fsm.WorkloadSpec
	var heavySpecs []fsm.Spec
	for _, key := range paddedKeys(220, 6) {
		spec := fsm.Spec{Key: key}
		for _, label := range largestLabels {
			spec.Labels = append(spec.Labels, fsm.Label{Key: label.Key, Value: label.Value})
		}
		heavySpecs, heavy = append(heavySpecs, spec), append(heavy, &fsm.WorkloadSpec{Key: "x" + key, Weight: 1, Labels: largestLabels})
	}
	large, parts, err := fsm.NewCatalog(heavySpecs)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range parts {
		l.done(p)
	}
	for want, edit := range map[string]func(*fsm.PatchCatalog){
		"must be 64 hexadecimal":       func(op *fsm.PatchCatalog) { op.Hash = "x" },
		"64 hexadecimal digits":        func(op *fsm.PatchCatalog) { op.BaseHash = "" },
		"must not be blank":            func(op *fsm.PatchCatalog) { op.Removed = []string{" "} },
		`"a" is out of order`:          func(op *fsm.PatchCatalog) { op.Removed = []string{"a", "a"} },
		"has 10002 entries":            func(op *fsm.PatchCatalog) { op.Removed = paddedKeys(10_002, 6) },
		"has 10003 entries":            func(op *fsm.PatchCatalog) { op.Workloads = wireSpecsOf(paddedKeys(10_003, 6)...) },
		"must be sorted by key":        func(op *fsm.PatchCatalog) { op.Workloads = wireSpecsOf("d", "c") },
		"weight is 0":                  func(op *fsm.PatchCatalog) { op.Workloads[0].Weight = 0 },
		"must not be empty":            func(op *fsm.PatchCatalog) { op.Workloads[0] = nil },
		`list the key "a" twice`:       func(op *fsm.PatchCatalog) { op.Workloads = wireSpecsOf("a") },
		"at most 983040":               func(op *fsm.PatchCatalog) { op.Removed = paddedKeys(2600, 380) },
		`"x", which is not in the`:     func(op *fsm.PatchCatalog) { op.Removed = []string{"a", "x"} },
		"but the hash of the parts is": func(op *fsm.PatchCatalog) { op.Removed = nil },
		"0a is missing or incomplete":  func(op *fsm.PatchCatalog) { op.BaseHash = incomplete },
		"0b is missing or incomplete":  func(op *fsm.PatchCatalog) { op.BaseHash = strings.Repeat("0b", 32) },
		"has 10001 entries":            func(op *fsm.PatchCatalog) { op.BaseHash, op.Removed = full, nil },
		"at most 16777216":             func(op *fsm.PatchCatalog) { op.BaseHash, op.Removed, op.Workloads = large, nil, heavy[:10] },
	} {
		op := &fsm.PatchCatalog{Hash: hash, BaseHash: base, Removed: []string{"a"}, Workloads: wireSpecsOf("c")}
		edit(op)
		before := l.state.View()
		err := fsm.ResultErr(l.do(op))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
		if fsm.Check(op, 16) == nil && before.Refusal(fsm.NewCommand(op)) == nil {
			t.Errorf("%s: it would raise the state version", want)
		}
		if _, stored := l.state.View().Catalog(hash); stored || l.tableBytes("idle_catalogs") != before.Usage().Tables["idle_catalogs"] {
			t.Errorf("%s: the catalogs have changed", want)
		}
	}
}

func TestPatchCatalog_NeedsVersion16(t *testing.T) {
	l := newLogAt(t, 15)
	op := &fsm.PatchCatalog{Hash: fsm.CatalogHash(specsOf("a")), BaseHash: l.catalog("a", "b"), Removed: []string{"b"}}
	l.refused(op, fsm.ErrWrongState)
	l.done(&fsm.SetVersion{Version: 16})
	l.done(op)
}

// A patch completes a catalog whose upload has begun, and the remaining parts change nothing.
func TestPatchCatalog_DuringAnUpload(t *testing.T) {
	l := newLogAt(t, 16)
	base, hash := l.catalog("a", "b"), fsm.CatalogHash(specsOf("b", "c"))
	l.done(&fsm.PutCatalog{Hash: hash, Parts: 2, Workloads: wireSpecsOf("b")})
	l.refused(&fsm.PatchCatalog{Hash: hash, BaseHash: base}, fsm.ErrInvalidArgument)
	op := &fsm.PatchCatalog{Hash: hash, BaseHash: base, Removed: []string{"a"}, Workloads: wireSpecsOf("c")}
	l.done(op)
	l.unchanged(op)
	l.unchanged(&fsm.PutCatalog{Hash: hash, Part: 1, Parts: 2, Workloads: wireSpecsOf("c")})
	l.done(&fsm.PutGroup{Group: "g", CatalogHash: hash})
	golden(t, "snapshot/v16_patch.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, l.state).View()))))
}

// A small patch is charged for the whole catalog that it creates, to the share of its author.
func TestPatchCatalog_Budget(t *testing.T) {
	l, keys := newLogAt(t, 16), paddedKeys(9000, 380)
	base := l.catalog(keys...)
	own := l.tableBytes("idle_catalogs")
	for i := range 10 {
		op, _ := l.patchTo(base, specsOf(keys[1+i:]...))
		l.accept(byClient(op))
	}
	if got := (l.tableBytes("idle_catalogs") - own) >> 20; got != 28 {
		t.Errorf("the client's catalogs have %d MiB, want 28", got)
	}
	l.done(&fsm.PutGroup{Group: "g", CatalogHash: base})
}
