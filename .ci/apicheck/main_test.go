package main

import (
	"os"
	"slices"
	"testing"
	"testing/fstest"
)

// module writes a module in which package b uses the type T of package a.
func module(t *testing.T, a, moved string) string {
	dir := t.TempDir()
	err := os.CopyFS(dir, fstest.MapFS{
		"go.mod":                {Data: []byte("module m\ngo 1.26\n")},
		"a/a.go":                {Data: []byte("package a\n" + a)},
		"b/b.go":                {Data: []byte("package b\nimport \"m/a\"\nfunc F(a.T) {}")},
		"internal/group/x/x.go": {Data: []byte("package x\n" + moved)},
		"internal/x/x.go":       {Data: []byte("package x\n" + moved)},
	})
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestMovedType(t *testing.T) {
	old := module(t, "type T struct{ N int }\nfunc (T) M() {}", "")
	for moved, want := range map[string][]string{
		"type U struct{ N int }\nfunc (U) M() {}":    nil,
		"type U struct{ N string }\nfunc (U) M() {}": {"./a.T.N: changed from int to string"},
		"type U struct{}\nfunc (U) M() {}":           {"./a.T.N: removed"},
		"type U struct{ N int }":                     {"./a.T.M: removed"},
	} {
		got, err := incompatible(old, module(t, "import \"m/internal/x\"\ntype T = x.U", moved))
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %q, %v; want %q", moved, got, err, want)
		}
	}
}

func TestAliasOfInternalType(t *testing.T) {
	const alias = "import \"m/internal/x\"\ntype T = x."
	old := module(t, alias+"U", "type U struct{ N int }\nfunc (U) M() {}")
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
		got, err := incompatible(old, module(t, tt.a, tt.moved))
		if err != nil || !slices.Equal(got, tt.want) {
			t.Errorf("%s, %s: got %q, %v; want %q", tt.a, tt.moved, got, err, tt.want)
		}
	}
}

func TestMovedInternalPackage(t *testing.T) {
	const options = "type options struct{}\ntype U "
	old := module(t, "import \"m/internal/x\"\ntype T = x.U", options+"func(*options)")
	for signature, want := range map[string]int{"func(*options)": 0, "func(options)": 1, "func(*options) error": 1} {
		got, err := incompatible(old, module(t, "import \"m/internal/group/x\"\ntype T = x.U", options+signature))
		if err != nil || len(got) != want {
			t.Errorf("%s: got %q, %v; want %d changes", signature, got, err, want)
		}
	}
}
