package main

import (
	"os"
	"slices"
	"testing"
	"testing/fstest"

	"golang.org/x/exp/apidiff"
)

// module writes a module in which package b uses the type T of package a.
func module(t *testing.T, a, moved string) *apidiff.Module {
	dir := t.TempDir()
	err := os.CopyFS(dir, fstest.MapFS{
		"go.mod":                {Data: []byte("module m\ngo 1.27\n")},
		"a/a.go":                {Data: []byte("package a\n" + a)},
		"b/b.go":                {Data: []byte("package b\nimport \"m/a\"\nfunc F(a.T) {}")},
		"internal/group/x/x.go": {Data: []byte("package x\n" + moved)},
		"internal/x/x.go":       {Data: []byte("package x\n" + moved)},
	})
	if err != nil {
		t.Fatal(err)
	}
	m, err := load(dir)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestMovedType(t *testing.T) {
	old := func() *apidiff.Module { return module(t, "type T struct{ N int }\nfunc (T) M() {}", "") }
	for moved, want := range map[string][]string{
		"type U struct{ N int }\nfunc (U) M() {}":    nil,
		"type U struct{ N string }\nfunc (U) M() {}": {"./a.T.N: changed from int to string"},
		"type U struct{}\nfunc (U) M() {}":           {"./a.T.N: removed"},
		"type U struct{ N int }":                     {"./a.T.M: removed"},
	} {
		got := incompatible(old(), module(t, "import \"m/internal/x\"\ntype T = x.U", moved))
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", moved, got, want)
		}
	}
}

func TestAliasOfInternalType(t *testing.T) {
	const alias = "import \"m/internal/x\"\ntype T = x."
	old := func() *apidiff.Module { return module(t, alias+"U", "type U struct{ N int }\nfunc (U) M() {}") }
	for _, tt := range []struct {
		a, moved string
		want     []string
	}{
		{alias + "V", "type V struct{ N int }\nfunc (V) M() {}", nil},
		{"type T struct{ N int }\nfunc (T) M() {}", "", nil},
		{alias + "U", "type U struct{}\nfunc (U) M() {}", []string{"./a.T.N: removed"}},
		{alias + "V", "type V struct{ N string }\nfunc (V) M() {}", []string{"./a.T.N: changed from int to string"}},
		{"type T struct{ N int }", "", []string{"./internal/x.m/a.T.M: removed"}},
	} {
		got := incompatible(old(), module(t, tt.a, tt.moved))
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s, %s: got %q, want %q", tt.a, tt.moved, got, tt.want)
		}
	}
}

func TestMovedInternalPackage(t *testing.T) {
	const options = "type options struct{}\ntype U "
	old := func() *apidiff.Module {
		return module(t, "import \"m/internal/x\"\ntype T = x.U", options+"func(*options)")
	}
	for signature, want := range map[string]int{"func(*options)": 0, "func(options)": 1, "func(*options) error": 1} {
		got := incompatible(old(), module(t, "import \"m/internal/group/x\"\ntype T = x.U", options+signature))
		if len(got) != want {
			t.Errorf("%s: got %q, want %d changes", signature, got, want)
		}
	}
}

func TestPromise_Problems(t *testing.T) {
	p, err := parsePromise("# comment\ntotal 4\n\nm/a.T\nm/internal/x.U.N\n")
	if err != nil {
		t.Fatal(err)
	}
	for moved, want := range map[string]int{
		"type U struct{ N, O int }":                           0,
		"type U struct{ M, O int }":                           1, // a promised name is gone
		"type U struct{ N, O, P int }":                        1, // the total has grown
		"type U struct{ N int; O V }\ntype V struct{ P int }": 1, // also through a field
	} {
		got := p.problems(exportedNames(module(t, "import \"m/internal/x\"\ntype T = x.U", moved)), nil)
		if len(got) != want {
			t.Errorf("%s: got %q, want %d problems", moved, got, want)
		}
	}
}

func TestPromise_Covers(t *testing.T) {
	p := promise{names: []string{"miwnode.App.Run", "api.Node", "coord/worker.Unit", "coord/worker.Unit.Run", "node.Node.ID"}}
	for change, want := range map[string]bool{
		"(*App).Run: changed from func() to func() error":   true,
		"./node.(*Node).ID, method set of *Node: removed":   true,
		"./coord/worker.Unit.Close: added":                  true,
		"./api.Node.Leave: added":                           false,
		"./node.(*Node).Boot: removed":                      false,
		"package github.com/miwnode/miwnode/guard: removed": false,
	} {
		if got := p.covers(change); got != want {
			t.Errorf("covers(%q) = %v", change, got)
		}
	}
}
