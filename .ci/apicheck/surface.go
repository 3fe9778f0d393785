package main

import (
	"go/types"
	"path"
	"strings"

	"golang.org/x/exp/apidiff"
)

// root is the import path that names are relative to.
const root = "github.com/miwnode/miwnode"

// surface collects the names that a module exports, such as "coord.Lease.Token". A member is named
// after the type that declares it. That includes an internal type that an alias or a signature exposes.
type surface struct {
	module string
	names  map[string]bool
	seen   map[*types.TypeName]bool
}

func exportedNames(m *apidiff.Module) map[string]bool {
	s := surface{m.Path, map[string]bool{}, map[*types.TypeName]bool{}}
	for _, p := range m.Packages {
		for _, name := range p.Scope().Names() {
			s.add(shortPath(p), p.Scope().Lookup(name))
		}
	}
	return s.names
}

func shortPath(p *types.Package) string {
	if p.Path() == root {
		return path.Base(root)
	}
	return strings.TrimPrefix(p.Path(), root+"/")
}

// add records obj if it is exported. owner is its package or type, or "" for an unnamed type.
func (s surface) add(owner string, obj types.Object) {
	if obj.Exported() && owner != "" {
		s.names[owner+"."+obj.Name()] = true
	}
	if field, ok := obj.(*types.Var); obj.Exported() || ok && field.Embedded() {
		s.visit("", obj.Type())
	}
}

// visit records the members of t under owner, and those of every type that t leads to.
func (s surface) visit(owner string, t types.Type) {
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		for arg := range t.TypeArgs().Types() {
			s.visit("", arg)
		}
		obj := t.Obj()
		if ours := obj.Pkg() != nil && strings.HasPrefix(obj.Pkg().Path()+"/", s.module+"/"); !ours || s.seen[obj] {
			return
		}
		s.seen[obj], owner = true, shortPath(obj.Pkg())+"."+obj.Name()
		for m := range t.Origin().Methods() {
			s.add(owner, m)
		}
		s.visit(owner, t.Underlying())
	case *types.Struct:
		for f := range t.Fields() {
			s.add(owner, f)
		}
	case *types.Interface:
		for m := range t.ExplicitMethods() {
			s.add(owner, m)
		}
		for embedded := range t.EmbeddedTypes() {
			s.visit("", embedded)
		}
	case *types.Signature:
		s.visit("", t.Params())
		s.visit("", t.Results())
	case *types.Tuple:
		for v := range t.Variables() {
			s.visit("", v.Type())
		}
	case *types.Map:
		s.visit("", t.Key())
		s.visit("", t.Elem())
	case interface{ Elem() types.Type }:
		s.visit("", t.Elem())
	}
}
