// Tests of the project's structure: import directions, package comments and banned calls.

package repotest

import (
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/miwnode/miwnode"

// root is the directory of the module. Each test changes to it: the test cache does not see a change
// of directory in TestMain, and would watch the wrong files.
const root = "../../.."

type goPackage struct {
	ImportPath  string
	Name        string
	Dir         string
	Doc         string
	Imports     []string
	Deps        []string
	GoFiles     []string
	TestGoFiles []string
}

func listPackages(t *testing.T, args ...string) []goPackage {
	t.Helper()
	out, err := exec.Command("go", append([]string{"list", "-json=ImportPath,Name,Dir,Doc,Imports,Deps,GoFiles,TestGoFiles"}, args...)...).Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var all []goPackage
	for dec := json.NewDecoder(strings.NewReader(string(out))); dec.More(); {
		var p goPackage
		if err := dec.Decode(&p); err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
	return all
}

// forbidden maps a package to the imports that it must not have, and those to the reason.
// A rule also applies to the package's internal packages.
var forbidden = map[string]map[string]string{
	"fsm": {
		"net": "the state is pure", "os": "the state is pure", "math/rand": "the state is deterministic", "math/rand/v2": "the state is deterministic",
		"log/slog": "return outcomes, and let the node log them", module + "/node": "node imports fsm", module + "/transport": "the state is independent of the network",
	},
	"transport":        {module + "/fsm": "transport only moves bytes", module + "/node": "node imports transport", module + "/coord": "transport only moves bytes"},
	"transport/memnet": {module + "/fsm": "memnet only moves bytes", module + "/node": "memnet only moves bytes"},
	"node":             {module + "/coord": "coord uses the node through coord.Cluster", module + "/api": "api imports node", "testing": "test support belongs in nodetest"},
	"coord":            {module + "/node": "declare it in coord.Cluster", module + "/transport": "declare it in coord.Cluster", "github.com/hashicorp/raft": "declare it in coord.Cluster"},
	"coord/placement":  {module + "/coord": "coord imports placement", module + "/node": "assigners are pure", module + "/transport": "assigners are pure", "github.com/hashicorp/raft": "assigners are pure"},
	"api":              {"github.com/hashicorp/raft": "use the node", "github.com/hashicorp/memberlist": "use the node"},
	"cmd/miwnode":      {"github.com/hashicorp/raft": "use the node", "github.com/hashicorp/memberlist": "use the node"},
	"miwtest":          {"github.com/hashicorp/raft": "use nodetest", module + "/api": "it tests work, not the HTTP API", "go.uber.org/goleak": "its users would depend on it"},
}

func TestImportDirection(t *testing.T) {
	t.Chdir(root)
	for _, p := range listPackages(t, "./...") {
		rel := strings.TrimPrefix(strings.TrimPrefix(p.ImportPath, module), "/")
		owner, _, _ := strings.Cut(rel, "/internal/")
		for _, imp := range p.Imports {
			if why, bad := forbidden[owner][imp]; bad {
				t.Errorf("%s imports %s: %s", rel, imp, why)
			}
			if imp == module+"/jepsen" && owner != "cmd/miwnode" && !strings.HasPrefix(rel, "jepsen") {
				t.Errorf("%s imports jepsen, which only tests and the command may", rel)
			}
			if strings.HasSuffix(imp, "/nodetest") && rel != "miwtest" {
				t.Errorf("%s imports nodetest outside a test", rel)
			}
			if imp == module+"/miwtest" || strings.HasSuffix(imp, "/fakecluster") && rel != "internal/testing/coordtest" {
				t.Errorf("%s imports %s outside a test", rel, imp)
			}
		}
	}
}

// internalLevels maps each directory of internal/ to the directories of this module that its
// packages may import. Those of app, cli and testing, which are above the node, may import any.
var internalLevels = map[string][]string{
	"base":      nil,
	"platform":  {"internal/base"},
	"dashboard": nil,
	"config":    {"internal/base", "internal/config"},
	"hook":      {"internal/base", "fsm"},
	"shared":    {"internal/base", "internal/platform", "internal/config", "internal/shared", "internal/pb", "fsm"},
	"pb":        {"internal/pb"},
	"load":      nil,
	"clock":     {"internal/base", "internal/platform"},
	"failpoint": {"internal/clock", "internal/hook"},
	"artifact":  {"internal/base", "internal/platform"},
	"guard":     {"internal/base", "internal/platform", "internal/config", "internal/hook", "internal/shared", "internal/pb", "transport"},
	"lease":     {"internal/base", "internal/platform", "internal/clock", "internal/failpoint", "internal/pb", "internal/lease", "fsm", "transport"},
	"wire":      {"internal/config", "coord/worker"},
	"admin":     {"internal/base", "internal/shared", "internal/wire", "fsm"},
}

func TestInternalLevels(t *testing.T) {
	t.Chdir(root)
	for _, p := range listPackages(t, "./internal/...") {
		level, _, _ := strings.Cut(strings.TrimPrefix(p.ImportPath, module+"/internal/"), "/")
		allowed, known := internalLevels[level]
		if !known {
			if level != "app" && level != "cli" && level != "testing" {
				t.Errorf("%s is in no level; see ARCHITECTURE.md", p.ImportPath)
			}
			continue
		}
		for _, imp := range p.Imports {
			rel, ours := strings.CutPrefix(imp+"/", module+"/")
			if ours && !slices.ContainsFunc(allowed, func(dir string) bool { return strings.HasPrefix(rel, dir+"/") }) {
				t.Errorf("%s imports %s, but its level may import only %v", p.ImportPath, imp, allowed)
			}
		}
	}
}

// nodeComponent is a package under node/internal, and the type that holds its state.
type nodeComponent struct {
	dir, typeName string
	// If files is set, only the files with that prefix may use the running node. The others decide.
	files string
}

// nodeComponents is in dependency order; see ARCHITECTURE.md.
var nodeComponents = []nodeComponent{
	{"core", "Core", ""},
	{"cluster/discovery", "Members", "members"},
	{"cluster/access", "Manager", ""},
	{"cluster/advertise", "Watcher", "watcher"},
	{"health", "Monitor", ""},
	{"cluster/reconcile", "Reconciler", ""},
	{"cluster/upgrade", "Upgrader", "upgrader"},
	{"recovery/generation", "Tracker", ""},
	{"recovery/rivals", "Monitor", "monitor"},
	{"recovery/autorecover", "Recoverer", "recoverer"},
	{"cluster/join", "Joiner", ""},
	{"artifacts", "Transfers", ""},
	{"guardclient", "Client", ""},
}

const nodeInternal = module + "/node/internal/"

// eachSourceFile visits the component's files, without its tests and subdirectories.
func (c nodeComponent) eachSourceFile(t *testing.T, visit func(path string, f *ast.File)) {
	t.Helper()
	dir := filepath.Join("node", "internal", c.dir)
	eachFile(t, dir, func(path string, f *ast.File) {
		if filepath.Dir(path) == dir && !strings.HasSuffix(path, "_test.go") {
			visit(path, f)
		}
	})
}

// fields returns the names of a struct's fields, and the types of its embedded ones.
func (c nodeComponent) fields(t *testing.T, typeName string) (names []string) {
	t.Helper()
	c.eachSourceFile(t, func(_ string, f *ast.File) {
		for n := range ast.Preorder(f) {
			spec, ok := n.(*ast.TypeSpec)
			if !ok || spec.Name.Name != typeName {
				continue
			}
			for _, field := range spec.Type.(*ast.StructType).Fields.List {
				if field.Names == nil {
					names = append(names, types.ExprString(field.Type))
				}
				for _, name := range field.Names {
					names = append(names, name.Name)
				}
			}
		}
	})
	return names
}

func TestNodeComponentOrder(t *testing.T) {
	t.Chdir(root)
	rank := func(path string) int { // -1 for a package that is not a component
		return slices.IndexFunc(nodeComponents, func(c nodeComponent) bool { return nodeInternal+c.dir == path })
	}
	for _, p := range listPackages(t, "./node/internal/...") {
		for _, imp := range p.Imports {
			usesPolls := p.ImportPath == nodeInternal+"cluster/bootstrap" && imp == nodeInternal+"cluster/discovery"
			if rank(imp) > rank(p.ImportPath) && !usesPolls {
				t.Errorf("%s imports %s, which only later entries of nodeComponents may", p.ImportPath, imp)
			}
		}
	}
}

func TestNodeComponentsHideTheirState(t *testing.T) {
	t.Chdir(root)
	for _, c := range nodeComponents[1:] {
		exposed := slices.DeleteFunc(c.fields(t, c.typeName), func(name string) bool { return token.IsIdentifier(name) && !token.IsExported(name) })
		if !slices.Equal(exposed, []string{"*core.Core"}) {
			t.Errorf("%s.%s exposes %v, want only *core.Core; use methods", c.dir, c.typeName, exposed)
		}
	}
}

func TestNodeDecisionsDoNotUseTheNode(t *testing.T) {
	t.Chdir(root)
	for _, c := range nodeComponents {
		c.eachSourceFile(t, func(path string, f *ast.File) {
			if strings.HasPrefix(filepath.Base(path), c.files) {
				return
			}
			for n := range ast.Preorder(f) {
				if p, ok := n.(*ast.StarExpr); ok && slices.ContainsFunc(nodeComponents, func(used nodeComponent) bool {
					return selector(p.X) == filepath.Base(used.dir)+"."+used.typeName || types.ExprString(p.X) == c.typeName
				}) {
					t.Errorf("%s uses %s, which only %s*.go may; pass in the facts", path, types.ExprString(p), c.files)
				}
			}
		})
	}
}

// hiddenDependencies lists what connects code without appearing in a signature. Do not add to it
// if an argument, a field or a method can do the job.
var hiddenDependencies = map[string][]string{
	"function variable": {
		"clienthook.Attach", "clienthook.HolderPrefix", "clienthook.Renew", "service.NewApp",
	},
	"context key": {
		"coord.grantKey",
		"api.connKey", "route.peerKey", "route.routerKey", "wasmrt.leaseKey", "wasmrt.runKey",
	},
	"global registry": {
		"guard.closers", "guard.initLocks", "guard.orphansAtStart", "stall.swept", "wasmrt.newEngine", // resources of the process
		"schedule.zones", "usercode.dumps", // caches
	},
}

func TestNoNewHiddenDependencies(t *testing.T) {
	t.Chdir(root)
	found := map[string]string{}
	eachFile(t, ".", func(path string, f *ast.File) {
		if f.Name.Name != "main" && !strings.HasSuffix(path, "_test.go") {
			maps.Copy(found, hiddenDependenciesOf(f))
		}
	})
	for kind, names := range hiddenDependencies {
		for _, name := range names {
			if found[name] != kind {
				t.Errorf("%s is no longer a %s; remove it from hiddenDependencies", name, kind)
			}
			delete(found, name)
		}
	}
	for name, kind := range found {
		t.Errorf("%s is a new %s; pass the value as an argument or in a field", name, kind)
	}
}

// hiddenDependenciesOf maps the names in f to their kinds. It recognizes a registry by a mutex or a
// sync.Map in the variable's declaration.
func hiddenDependenciesOf(f *ast.File) map[string]string {
	found := map[string]string{}
	add := func(name ast.Expr, kind string) {
		found[f.Name.Name+"."+strings.TrimSuffix(types.ExprString(name), "{}")] = kind
	}
	for n := range ast.Preorder(f) {
		if call, ok := n.(*ast.CallExpr); ok && selector(call.Fun) == "context.WithValue" {
			add(call.Args[1], "context key")
		}
	}
	locked := regexp.MustCompile(`\bsync\.(Map|Mutex|RWMutex)\b`)
	for _, decl := range f.Decls {
		vars, ok := decl.(*ast.GenDecl)
		if !ok || vars.Tok != token.VAR {
			continue
		}
		for _, spec := range vars.Specs {
			v := spec.(*ast.ValueSpec)
			for i, name := range v.Names {
				expr := v.Type
				if expr == nil {
					expr = v.Values[min(i, len(v.Values)-1)]
				}
				switch expr.(type) {
				case *ast.FuncType, *ast.FuncLit:
					add(name, "function variable")
				default:
					if locked.MatchString(types.ExprString(expr)) {
						add(name, "global registry")
					}
				}
			}
		}
	}
	return found
}

// TestOnlyFsmMachineKnowsRaft keeps raft out of the replicated state, except for its adapter.
func TestOnlyFsmMachineKnowsRaft(t *testing.T) {
	t.Chdir(root)
	machine := []string{"machine.go", "watch.go"} // the adapter and its waiters
	eachFile(t, "fsm", func(path string, f *ast.File) {
		if strings.HasSuffix(path, "_test.go") || slices.Contains(machine, filepath.Base(path)) {
			return
		}
		for _, imp := range f.Imports {
			p := strings.Trim(imp.Path.Value, `"`)
			if p == "github.com/hashicorp/raft" || p == "context" {
				t.Errorf("%s imports %s; in fsm only %v may", path, p, machine)
			}
		}
	})
}

func TestEveryPackageHasOneDoc(t *testing.T) {
	t.Chdir(root)
	for _, p := range listPackages(t, "./...") {
		if p.Name == "miwnode_test" || strings.HasSuffix(p.ImportPath, "pb") || len(p.GoFiles) == 0 {
			continue
		}
		if p.Doc == "" {
			t.Errorf("%s has no package comment", p.ImportPath)
		} else if strings.Contains(p.ImportPath, "/internal/") && !strings.HasPrefix(p.Doc, "Package "+p.Name+" ") {
			t.Errorf("the comment of %s must begin with its name and its job: %s", p.ImportPath, p.Doc)
		}
	}
}

// TestNoTestKitsInBinary keeps package testing, the test kits and goleak out of users' binaries.
// The command does link jepsen, for "miwnode torture".
func TestNoTestKitsInBinary(t *testing.T) {
	t.Chdir(root)
	for _, p := range listPackages(t, ".", "./cmd/miwnode", "./node", "./coord", "./api", "./internal/guard", "./internal/artifact") {
		for _, d := range p.Deps {
			if d == "go.uber.org/goleak" || strings.HasSuffix(d, "/nodetest") || strings.HasSuffix(d, "/memnet") || d == module+"/miwtest" {
				t.Errorf("%s depends on %s", p.ImportPath, d)
			}
		}
		if slices.Contains(p.Imports, "testing") { // raft imports it, so it is among the Deps of most
			t.Errorf("%s imports testing", p.ImportPath)
		}
	}
}

// TestRootPackageLinksLittle keeps the CLI's dependencies out of programs that embed a node.
func TestRootPackageLinksLittle(t *testing.T) {
	t.Chdir(root)
	deps := listPackages(t, ".")[0].Deps
	if !slices.Contains(deps, module+"/node") {
		t.Fatalf("the dependencies lack the node: %v", deps)
	}
	for _, d := range deps {
		if regexp.MustCompile(`/(wazero|cobra|pflag|execrt|jepsen)\b`).MatchString(d) {
			t.Errorf("importing %s links %s", module, d)
		}
	}
}

// TestOnlyMiwpromRegistersDebugHandlers keeps a program's command line and profiles off its
// http.DefaultServeMux. The Prometheus client imports expvar.
func TestOnlyMiwpromRegistersDebugHandlers(t *testing.T) {
	t.Chdir(root)
	for _, p := range listPackages(t, "./...") {
		for _, d := range []string{"expvar", "net/http/pprof", "golang.org/x/net/trace"} {
			if slices.Contains(p.Deps, d) && p.ImportPath != module+"/miwprom" {
				t.Errorf("%s depends on %s, which adds routes to http.DefaultServeMux", p.ImportPath, d)
			}
		}
	}
}

func TestGoModHasNoReplace(t *testing.T) {
	t.Chdir(root)
	b, err := os.ReadFile("go.mod")
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(b), "\nreplace") {
		t.Error("go.mod has a replace directive; it does not apply to modules that import this one")
	}
}

// TestBannedCalls rejects printing and exiting in libraries, clocks in fsm, and sleeps in
// tests outside synctest bubbles. A test file that sleeps without importing synctest needs
// a comment with the words "in a bubble".
func TestBannedCalls(t *testing.T) {
	t.Chdir(root)
	library := []string{"fsm", "transport", "node", "coord", "internal/lease", "internal/guard", "api", "internal/admin", "internal/artifact", "client"}
	for _, dir := range library {
		eachFile(t, dir, func(path string, f *ast.File) {
			test := strings.HasSuffix(path, "_test.go")
			ast.Inspect(f, func(n ast.Node) bool {
				call, ok := n.(*ast.CallExpr)
				if !ok {
					return true
				}
				name := selector(call.Fun)
				switch {
				case test:
				case strings.HasPrefix(name, "log.") && importsPath(f, "log") && name != "log.New", name == "fmt.Print", name == "fmt.Println", name == "fmt.Printf":
					t.Errorf("%s calls %s; take a *slog.Logger", path, name)
				case name == "os.Exit" && dir != "internal/guard" && dir != "coord":
					t.Errorf("%s calls os.Exit", path)
				case strings.HasPrefix(path, "fsm/") && (name == "time.Now" || name == "time.Since"):
					t.Errorf("%s reads a clock", path)
				}
				return true
			})
		})
	}
	for _, dir := range append(library, "cmd", "examples", "jepsen", "miwtest") {
		eachFile(t, dir, func(path string, f *ast.File) {
			if !strings.HasSuffix(path, "_test.go") || importsPath(f, "testing/synctest") || importsPath(f, module+"/miwtest") || saysBubble(f) {
				return
			}
			ast.Inspect(f, func(n ast.Node) bool {
				if call, ok := n.(*ast.CallExpr); ok && selector(call.Fun) == "time.Sleep" {
					t.Errorf("%s sleeps outside a bubble; wait on a signal", path)
				}
				return true
			})
		})
	}
}

func TestOnlyUserpathMakesPathsAbsolute(t *testing.T) {
	t.Chdir(root)
	exempt := regexp.MustCompile(`_test\.go$|^(bench|internal/testing|internal/base/(userpath|stall))/`) // stall only needs some temporary file
	eachFile(t, ".", func(path string, f *ast.File) {
		for n := range ast.Preorder(f) {
			if call, ok := n.(*ast.CallExpr); ok && selector(call.Fun) == "filepath.Abs" && !exempt.MatchString(filepath.ToSlash(path)) {
				t.Errorf("%s calls filepath.Abs, which can name another file; use userpath.Abs", path)
			}
		}
	})
}

// TestScenariosAreTested checks that each failure in the table of jepsen/README.md names
// at least one subtest, and that the subtests exist in their packages.
func TestScenariosAreTested(t *testing.T) {
	t.Chdir(root)
	_, table, _ := strings.Cut(section(t, "jepsen/README.md", "Scenarios"), "|---|---|\n")
	rows := strings.Split(strings.TrimSpace(table), "\n")
	if len(rows) < 48 {
		t.Errorf("the table has %d failures, want at least 48", len(rows))
	}
	subtest := regexp.MustCompile("([a-z/]+) `([^`]+)`")
	for _, row := range rows {
		listed := subtest.FindAllStringSubmatch(row, -1)
		if len(listed) == 0 {
			t.Errorf("no subtest in %q", row)
		}
		for _, m := range listed {
			files, _ := filepath.Glob(m[1] + "/*_test.go") // the pattern is valid
			if !slices.ContainsFunc(files, func(path string) bool { return strings.Contains(readText(t, path), `"`+m[2]+`"`) }) {
				t.Errorf("%s has no subtest %s", m[1], m[2])
			}
		}
	}
}

func saysBubble(f *ast.File) bool {
	return slices.ContainsFunc(f.Comments, func(c *ast.CommentGroup) bool { return strings.Contains(c.Text(), "in a bubble") })
}

func selector(e ast.Expr) string {
	if s, ok := e.(*ast.SelectorExpr); ok {
		if x, ok := s.X.(*ast.Ident); ok {
			return x.Name + "." + s.Sel.Name
		}
	}
	return ""
}

func importsPath(f *ast.File, path string) bool {
	for _, imp := range f.Imports {
		if strings.Trim(imp.Path.Value, `"`) == path {
			return true
		}
	}
	return false
}

func eachFile(t *testing.T, dir string, visit func(path string, f *ast.File)) {
	t.Helper()
	for _, path := range filesWithSuffix(t, dir, ".go") {
		if strings.HasSuffix(path, ".pb.go") {
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution|parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		visit(path, f)
	}
}
