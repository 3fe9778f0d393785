// Command apicheck compares a checkout with the list of documented names in its .ci/api.txt. It fails if
// one is missing, or if the total of exported names differs. Otherwise it prints the incompatible changes
// to those names since an older checkout.
//
//	apicheck OLD_DIR NEW_DIR
//
// The changes are those of apidiff with one correction: apidiff reports a type that was moved or renamed
// as a different type even if an alias keeps its old name, or no caller can name it.
package main

import (
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 3 {
		log.Fatal("usage: apicheck OLD_DIR NEW_DIR")
	}
	if err := check(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func check(oldDir, newDir string) error {
	text, err := os.ReadFile(filepath.Join(newDir, ".ci", "api.txt"))
	if err != nil {
		return err
	}
	p, err := parsePromise(string(text))
	before, beforeErr := load(oldDir)
	after, afterErr := load(newDir)
	adapters, adapterErr := adapterNames(newDir)
	if err := errors.Join(err, beforeErr, afterErr, adapterErr); err != nil {
		return err
	}
	if problems := p.problems(exportedNames(after), adapters); len(problems) > 0 {
		return errors.New(".ci/api.txt: " + strings.Join(problems, "\n.ci/api.txt: "))
	}
	for _, change := range incompatible(before, after) {
		if p.covers(change) {
			fmt.Println(change)
		}
	}
	return nil
}

// adapterNames returns the names that the modules in contrib export.
func adapterNames(dir string) (map[string]bool, error) {
	names := map[string]bool{}
	for _, name := range []string{"gocron", "otel"} {
		adapter, err := load(filepath.Join(dir, "contrib", name))
		if err != nil {
			return nil, err
		}
		maps.Copy(names, exportedNames(adapter))
	}
	return names, nil
}

// incompatible returns the messages of apidiff. It changes the names of types in both modules.
func incompatible(before, after *apidiff.Module) []string {
	for _, old := range before.Packages {
		if i := slices.IndexFunc(after.Packages, func(p *types.Package) bool { return p.Path() == old.Path() }); i >= 0 {
			restoreInternalPaths(old, after.Packages[i])
			restoreNames(old, after.Packages[i])
		}
	}
	var changes []string
	for _, c := range apidiff.ModuleChanges(before, after).Changes {
		if !c.Compatible {
			changes = append(changes, c.Message)
		}
	}
	slices.Sort(changes)
	return changes
}

// load returns the public packages of the module in dir. NeedDeps makes it type-check the source,
// which is much faster than compiling every release.
func load(dir string) (*apidiff.Module, error) {
	mode := packages.NeedName | packages.NeedTypes | packages.NeedModule | packages.NeedImports | packages.NeedDeps
	pkgs, err := packages.Load(&packages.Config{Dir: dir, Mode: mode}, "./...")
	if err != nil {
		return nil, err
	}
	if len(pkgs) == 0 || packages.PrintErrors(pkgs) > 0 {
		return nil, errors.New("cannot load the packages in " + dir)
	}
	m := &apidiff.Module{Path: pkgs[0].Module.Path}
	for _, p := range pkgs {
		if p.Name != "main" && !isInternal(p.Types) && !strings.Contains(p.PkgPath, "/examples/") {
			m.Packages = append(m.Packages, p.Types)
		}
	}
	return m, nil
}

func isInternal(p *types.Package) bool {
	return p != nil && slices.Contains(strings.Split(p.Path(), "/"), "internal")
}

// restoreInternalPaths gives the unexported types of an internal package that has moved to another
// directory their old path, which callers cannot observe.
func restoreInternalPaths(old, now *types.Package) {
	for _, was := range old.Imports() {
		for _, is := range now.Imports() {
			if !isInternal(was) || !isInternal(is) || was.Name() != is.Name() || was.Path() == is.Path() {
				continue
			}
			for _, name := range is.Scope().Names() {
				if t, ok := is.Scope().Lookup(name).(*types.TypeName); ok && !t.Exported() && was.Scope().Lookup(name) != nil {
					*t = *types.NewTypeName(t.Pos(), was, name, t.Type())
				}
			}
		}
	}
}

// restoreNames gives each type that has moved out of a package, or was renamed, its old
// package and name. apidiff then compares its fields and methods. An exported alias of an
// internal type counts as the type's declaration, because callers have no other name for it.
func restoreNames(old, now *types.Package) {
	for _, name := range old.Scope().Names() {
		was, ok := old.Scope().Lookup(name).(*types.TypeName)
		if !ok {
			continue
		}
		if was.IsAlias() {
			target, ok := types.Unalias(was.Type()).(*types.Named)
			if !ok || !was.Exported() || !isInternal(target.Obj().Pkg()) {
				continue
			}
			*target.Obj() = *types.NewTypeName(was.Pos(), old, name, target)
		}
		if is, ok := successor(now, name).(*types.TypeName); ok {
			if target, ok := types.Unalias(is.Type()).(*types.Named); ok {
				*target.Obj() = *types.NewTypeName(is.Pos(), now, name, target)
			}
		}
	}
}

// successor returns what stands for name in p now, or nil. An exported name must still
// be in p. Callers cannot spell an unexported one, so it may have moved to an internal
// package below p.
func successor(p *types.Package, name string) types.Object {
	found := p.Scope().Lookup(name)
	for _, imported := range p.Imports() {
		if found == nil && !token.IsExported(name) && strings.HasPrefix(imported.Path(), p.Path()+"/internal/") {
			found = imported.Scope().Lookup(name)
		}
	}
	return found
}
