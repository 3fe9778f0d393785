// Package main prints the arguments with which go test runs the tests that -short affects.
// Its own arguments are the directories of the packages.
//
// A test is affected if it refers to testing.Short, testenv.SkipSlow or package sweep, directly or through
// other declarations in its directory. Names are matched without their types, which can only select too
// many tests. Uses that cannot be traced to a test, such as one in TestMain, are errors.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

func main() {
	var tests, dirs []string
	for _, dir := range os.Args[1:] {
		found, err := shortened(dir)
		if err != nil {
			log.Fatal(err)
		}
		if len(found) > 0 {
			tests, dirs = append(tests, found...), append(dirs, dir)
		}
	}
	if len(tests) == 0 {
		log.Fatal("no test depends on -short: pass the directories of the packages")
	}
	fmt.Printf("%s -run ^(%s)$\n", strings.Join(dirs, " "), strings.Join(tests, "|"))
}

// known lists the libraries that may call testing.Short. Apart from SkipSlow, testenv only skips the process tests.
var known = []string{"sweep/sweep.go", "testenv/testenv.go"}

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)`)

// shortened returns the affected tests of a directory, except those that make process runs.
func shortened(dir string) (tests []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	users, library := map[string][]string{}, map[string][]string{}
	for _, e := range entries {
		file := filepath.Join(dir, e.Name())
		if filepath.Ext(file) != ".go" || slices.Contains(known, filepath.Base(dir)+"/"+e.Name()) {
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		if strings.HasSuffix(file, "_test.go") {
			addUsers(users, f)
		} else if addUsers(library, f); library[short] != nil {
			return nil, fmt.Errorf("%s depends on -short, and other packages may call it: move that to a test file", file)
		}
	}
	for queue := []string{short}; len(queue) > 0; queue = queue[1:] {
		switch name := queue[0]; {
		case name == "TestMain" || name == "init":
			return nil, fmt.Errorf("%s of %s depends on -short, which may affect any test: move that to a function that the tests call", name, dir)
		case testName.MatchString(name) && !strings.HasPrefix(name, "TestProcess"):
			tests = append(tests, name)
		}
		queue = append(queue, users[queue[0]]...)
		delete(users, queue[0])
	}
	slices.Sort(tests)
	return slices.Compact(tests), nil
}

// short is the name under which addUsers records direct uses.
const short = "-short"

// dependsOnShort reports whether a name of another package does something else under -short.
func dependsOnShort(pkg, name string) bool {
	switch pkg {
	case "testing":
		return name == "Short"
	case "testenv":
		return name == "SkipSlow"
	}
	return pkg == "sweep"
}

// addUsers appends each top-level declaration of f to the users of the names that it mentions.
func addUsers(users map[string][]string, f *ast.File) {
	imports := map[string]string{"testing": "testing", "testenv": "testenv", "sweep": "sweep"}
	add := func(user *ast.Ident, decl ast.Node) {
		ast.Inspect(decl, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Ident:
				users[n.Name] = append(users[n.Name], user.Name)
			case *ast.SelectorExpr:
				if x, ok := n.X.(*ast.Ident); ok && dependsOnShort(imports[x.Name], n.Sel.Name) {
					users[short] = append(users[short], user.Name)
				}
			}
			return true
		})
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.ImportSpec:
			if n.Name != nil {
				imports[n.Name.Name] = filepath.Base(strings.Trim(n.Path.Value, `"`))
			}
		case *ast.FuncDecl:
			add(n.Name, n)
		case *ast.TypeSpec:
			add(n.Name, n)
		case *ast.ValueSpec:
			for _, name := range n.Names {
				add(name, n)
			}
		default:
			return true
		}
		return false
	})
}
