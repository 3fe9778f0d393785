package delay

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"slices"
	"strings"
)

const importDecl = `; import _delay "github.com/miwnode/miwnode/internal/testing/delay"`

// rewriter collects the text to insert into one file.
type rewriter struct {
	file    *token.File
	inserts map[token.Pos]string
	started map[string]bool // the methods that the file's go statements call
	matched map[string]bool
}

// rewrite inserts a site at the start of a goroutine, after the statement that starts it, after a
// wait, and before a call of delayedMethods. It keeps the line numbers. It adds those methods, and
// the functions that have a site, to matched.
func rewrite(name, src string, matched map[string]bool) (string, error) {
	fset := token.NewFileSet()
	f, err := parser.ParseFile(fset, name, src, parser.SkipObjectResolution)
	if err != nil {
		return "", err
	}
	r := &rewriter{file: fset.File(f.Pos()), inserts: map[token.Pos]string{}, started: map[string]bool{}, matched: matched}
	for n := range ast.Preorder(f) {
		if g, ok := n.(*ast.GoStmt); ok {
			r.started[method(g.Call)] = true
		}
	}
	for _, decl := range f.Decls {
		if d, ok := decl.(*ast.FuncDecl); ok && d.Body != nil {
			r.declaration(f.Name.Name, d)
		}
	}
	if len(r.inserts) > 0 {
		r.inserts[f.Name.End()] = importDecl
	}
	for _, p := range slices.Backward(slices.Sorted(maps.Keys(r.inserts))) {
		at := r.file.Offset(p)
		src = src[:at] + r.inserts[p] + src[at:]
	}
	return src, nil
}

func (r *rewriter) declaration(fn string, d *ast.FuncDecl) {
	if d.Recv != nil {
		fn += "." + strings.TrimPrefix(types.ExprString(d.Recv.List[0].Type), "*")
	}
	fn += "." + d.Name.Name
	if r.started[d.Name.Name] {
		r.insert(fn, d.Body.Lbrace+1)
	}
	r.body(fn, d.Body)
}

// body finds the sites of the function named fn.
func (r *rewriter) body(fn string, body *ast.BlockStmt) {
	ast.Inspect(body, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncLit:
			r.body(fn+".func", n.Body)
			return false
		case *ast.GoStmt:
			r.goroutine(fn, n.Call.Fun)
		case *ast.CallExpr:
			r.call(fn, n)
		case *ast.SelectStmt:
			if !slices.ContainsFunc(n.Body.List, func(c ast.Stmt) bool { return c.(*ast.CommClause).Comm == nil }) {
				for _, c := range n.Body.List {
					r.insert(fn, c.(*ast.CommClause).Colon+1)
				}
			}
		case *ast.BlockStmt:
			r.statements(fn, n.List)
		case *ast.CaseClause:
			r.statements(fn, n.Body)
		case *ast.CommClause:
			r.statements(fn, n.Body)
		}
		return true
	})
}

func (r *rewriter) goroutine(fn string, f ast.Expr) {
	if lit, ok := f.(*ast.FuncLit); ok {
		r.insert(fn+".func", lit.Body.Lbrace+1)
	}
}

func (r *rewriter) call(fn string, c *ast.CallExpr) {
	if len(c.Args) == 0 {
		return
	}
	switch name, last := method(c), c.Args[len(c.Args)-1]; {
	case name == "Go" || name == "AfterFunc":
		r.goroutine(fn, last)
	case slices.Contains(delayedMethods, name):
		r.matched[name] = true
		r.inserts[last.Pos()] += "_delay.Before(" + r.site(fn, last.Pos()) + ", "
		r.inserts[last.End()] += ")"
	}
}

func (r *rewriter) statements(fn string, list []ast.Stmt) {
	for _, s := range list {
		switch s := s.(type) {
		case *ast.GoStmt:
			r.insert(fn, s.End())
		case *ast.ExprStmt:
			_, receives := s.X.(*ast.UnaryExpr)
			if c, ok := s.X.(*ast.CallExpr); receives || ok && method(c) == "Wait" {
				r.insert(fn, s.End())
			}
		}
	}
}

func (r *rewriter) insert(fn string, p token.Pos) {
	r.inserts[p] += "; _delay.At(" + r.site(fn, p) + ");"
}

// site returns the arguments of At for a position in fn.
func (r *rewriter) site(fn string, p token.Pos) string {
	r.matched[fn] = true
	limit := Longest
	if slices.Contains(deadlineFuncs, fn) {
		limit = longestAtDeadline
	}
	return fmt.Sprintf(`"%s %s", %d`, r.file.Position(p), fn, limit)
}

// method returns f for a call of x.f, and otherwise "".
func method(c *ast.CallExpr) string {
	if s, ok := c.Fun.(*ast.SelectorExpr); ok {
		return s.Sel.Name
	}
	return ""
}
