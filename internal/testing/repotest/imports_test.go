package repotest

import (
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/miwnode/miwnode"
)

func TestEveryMethodOfAppHasAnExample(t *testing.T) {
	t.Chdir(root)
	accessors := []string{"Cluster", "Logger", "Node"}
	var source strings.Builder
	for _, path := range exampleFiles(t) {
		if filepath.Dir(path) == "." {
			source.WriteString(readText(t, path))
		}
	}
	app := reflect.TypeFor[*miwnode.App]()
	for i := range app.NumMethod() {
		name := app.Method(i).Name
		if !slices.Contains(accessors, name) && !strings.Contains(source.String(), "\nfunc ExampleApp_"+name+"() {") {
			t.Errorf("App.%s has no example", name)
		}
	}
}

// TestExamplesImportOnlyApplicationPackages checks that no common task needs a package of this
// module other than miwnode, client and miwtest.
func TestExamplesImportOnlyApplicationPackages(t *testing.T) {
	t.Chdir(root)
	exceptions := map[string]string{
		"example_runtime_test.go":           "each runtime is a package, so that only its users link it",
		"examples/workers/main.go":          "it adds the runtimes",
		"examples/embed/withoutapp_test.go": "the manual shows how to use a node without an App",
	}
	for _, path := range exampleFiles(t) {
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			t.Fatal(err)
		}
		path = filepath.ToSlash(path)
		var others []string
		for _, spec := range f.Imports {
			imported, _ := strconv.Unquote(spec.Path.Value)
			dir, ok := strings.CutPrefix(imported, module+"/")
			if ok && dir != "client" && dir != "miwtest" && dir != "contrib/otel" && !strings.HasPrefix(dir, "examples/") {
				others = append(others, dir)
			}
		}
		switch {
		case len(others) == 0:
		case exceptions[path] != "":
			delete(exceptions, path)
		default:
			t.Errorf("%s imports %v; use miwnode, client or miwtest", path, others)
		}
	}
	for path := range exceptions {
		t.Errorf("%s no longer needs its exception", path)
	}
}

// exampleFiles returns the Go files in examples/, and the example tests of the packages for
// applications and of difftest, which can import grpc-go.
func exampleFiles(t *testing.T) []string {
	t.Helper()
	paths := filesWithSuffix(t, "examples", ".go")
	for _, dir := range []string{".", "client", "miwtest", "internal/app/route/difftest"} {
		tests, err := filepath.Glob(filepath.Join(dir, "example*_test.go"))
		if err != nil {
			t.Fatal(err)
		}
		paths = append(paths, tests...)
	}
	return paths
}
