package model_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// model is a Promela file and the options of its search.
type model struct {
	file   string
	search []string
}

var (
	lease     = model{"lease.pml", []string{"-m5000"}}
	bootstrap = model{"bootstrap.pml", []string{"-m300000", "-w21"}}
	recovery  = model{"recovery.pml", []string{"-m2000", "-w19"}}
)

// drops lists the macros that remove a rule from the lease model, and the assertion that must
// then fail.
var drops = []struct {
	macro, rule, broken string
}{
	{"NO_ROUND", "2", p1},
	{"OLD_ANSWERS", "2", p1},
	{"NO_BARRIER", "3", p1},
	{"OLD_DEADLINES", "3", p1},
	{"FROM_RECEIPT", "4", p1},
	{"GRANT_TRUSTS", "4", p1},
	{"NO_COVER", "5", p1},
	{"NO_TERM", "6", p1},
	{"RENEWS_DECIDED", "6", p1},
	{"RELEASE_BY_KEY", "7", p1},
	{"REVOKE_AT_ONCE", "9", p1},
	{"NO_PROOF", "10", p1},
	{"CLIENT AT_RESPONSE", "11", p1},
	{"CLIENT FROM_ACQUIRE", "11", p1},
	{"CLIENT WITHDRAWS", "12", p1},
	{"TOKEN_OF_KEY", "P2", p2},
}

// The assertions of the models, as pan prints them.
const (
	p1 = "assertion violated  !(bworks)"
	p2 = "assertion violated (tok>most)"

	twoClusters = "assertion violated  !(cluster)"
	bootstraps  = "assertion violated (size[i]<3)"
)

// Ensures that the full protocol satisfies P1 and P2 in every state within the bounds, and
// that every line of the model is reachable.
func TestLease_AllRules(t *testing.T) {
	out := lease.check(t, "-O2")
	holds(t, out)
	allReached(t, out)
}

// Ensures the same for a client, whose grants inherit the validity of its session.
func TestLease_Client(t *testing.T) {
	out := lease.check(t, "-O2", "-DCLIENT")
	holds(t, out)
	allReached(t, out)
}

// Ensures that each rule is needed: without it, the model violates a guarantee.
func TestLease_RuleDropped(t *testing.T) {
	for _, d := range drops {
		t.Run("rule "+d.rule+" "+d.macro, func(t *testing.T) {
			if out := lease.check(t, "-O0", define(d.macro)...); !strings.Contains(out, d.broken) {
				t.Errorf("without rule %s the model should print %q:\n%s", d.rule, d.broken, out)
			}
		})
	}
}

// Ensures that two linked initiators never both bootstrap, and that every line of the model is
// reachable, which includes a bootstrap under each link.
func TestBootstrap_AllRules(t *testing.T) {
	t.Parallel()
	t.Run("two sets of two", func(t *testing.T) {
		out := bootstrap.check(t, "-O1", "-DN=4")
		holds(t, out)
		allReached(t, out)
	})
	t.Run("a witness outside both sets", func(t *testing.T) {
		holds(t, bootstrap.check(t, "-O1", "-DN=5", "-DLINKS=WITNESS"))
	})
	t.Run("sets of one", func(t *testing.T) {
		holds(t, bootstrap.check(t, "-O0", "-DN=3", "-DEXPECT=1"))
	})
}

// Ensures that three of five listed hosts can bootstrap while the others never start.
func TestBootstrap_AbsentHosts(t *testing.T) {
	out := bootstrap.check(t, "-O0", "-DN=5", "-DEXPECT=3", "-DLINKS=SETS", "-DFULL_VIEWS", "-DABSENT", "-DNO_CLUSTER")
	if !strings.Contains(out, bootstraps) {
		t.Errorf("the model should print %q:\n%s", bootstraps, out)
	}
}

// Ensures that each rule and each assumption is needed: without it, two clusters bootstrap
// although the link holds otherwise.
func TestBootstrap_RuleDropped(t *testing.T) {
	for _, d := range []struct{ name, link, macros string }{
		{"rule 1", "SETS", "NO_REFUSAL"},
		{"rule 2", "SETS", "VOLATILE"},
		// Rule 1 is intact and every node lists every node, so the sets are disjoint.
		{"rule 3", "VIEWS", "CHECK_FIRST FULL_VIEWS"},
		{"rule 4", "VIEWS", "CLUSTERS_ONLY FULL_VIEWS"},
		{"rules 3 and 4", "VIEWS", "CHECK_FIRST CLUSTERS_ONLY FULL_VIEWS"},
		{"rule 5", "WITNESS", "NO_HEARD"},
		{"rule 6", "WITNESS", "NO_HEARSAY"},
		{"rule 7", "WITNESS", "STALE_STATE"},
		{"rule 8", "VIEWS", "SKIP_RUNNING FULL_VIEWS"},
		{"rule 8", "VIEWS", "SKIP_STRICT FULL_VIEWS"},
		{"rule 9", "SETS", "ANY_RELEASE"},
		{"rule 10", "SETS", "LATE_REQUEST"},
		{"assumption", "VIEWS", "ONE_WAY"},
		{"assumption", "VIEWS", "MEMBER_CRASHES FULL_VIEWS"},
		{"assumption", "WITNESS", "WITNESS_LATE"},
		{"assumption", "WITNESS", "WITNESS_RESTARTS"},
		{"assumption", "WITNESS", "INITIATOR_RESTARTS N=5"},
	} {
		t.Run(d.name+" "+d.macros, func(t *testing.T) {
			if out := bootstrap.check(t, "-O0", define("LINKS="+d.link+" "+d.macros)...); !strings.Contains(out, twoClusters) {
				t.Errorf("the model should print %q:\n%s", twoClusters, out)
			}
		})
	}
}

// define returns the options that define the macros, which are separated by spaces.
func define(macros string) (options []string) {
	for m := range strings.FieldsSeq(macros) {
		options = append(options, "-D"+m)
	}
	return options
}

// holds requires that the search was complete and found no violation.
func holds(t *testing.T, out string) {
	t.Helper()
	if !strings.Contains(out, "errors: 0") || strings.Contains(out, "not completed") || strings.Contains(out, "max search depth too small") {
		t.Fatalf("the model violates a guarantee, or the search was incomplete:\n%s", out)
	}
	t.Log(regexp.MustCompile(`\d+ states, stored`).FindString(out))
}

// allReached requires that the search executed every line.
func allReached(t *testing.T, out string) {
	t.Helper()
	for _, line := range regexp.MustCompile(`(?m)^\s.*, state \d+, .*$`).FindAllString(out, -1) {
		if !strings.Contains(line, `"-end-"`) {
			t.Errorf("unreachable in the model: %s", strings.TrimSpace(line))
		}
	}
}

// check runs spin on the model with the macros and returns what the search printed.
// It makes t parallel.
func (m model) check(t *testing.T, optimize string, macros ...string) string {
	t.Helper()
	if testing.Short() {
		t.Skip("the model needs spin and gcc: skipped by -short")
	}
	for _, tool := range []string{"spin", "gcc"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("the model check needs %s (Debian package %s)", tool, tool)
		}
	}
	text, err := os.ReadFile(m.file) // reading it here invalidates the test cache when it changes
	if err != nil {
		t.Fatal(err)
	}
	t.Parallel()
	dir := t.TempDir()
	t.Cleanup(func() { m.keepTrail(t, dir) })
	if err := os.WriteFile(filepath.Join(dir, m.file), text, 0o644); err != nil {
		t.Fatal(err)
	}
	run(t, dir, "spin", append(append([]string{"-a"}, macros...), m.file)...)
	// Check only assertions: the deadlock at the end of time is meaningless.
	run(t, dir, "gcc", optimize, "-w", "-DSAFETY", "-DMEMLIM=2048", "-o", "pan", "pan.c")
	return run(t, dir, "./pan", append([]string{"-E"}, m.search...)...)
}

func run(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// keepTrail saves the counterexample of a failed test. README.md explains how to read it.
func (m model) keepTrail(t *testing.T, dir string) {
	if trail, err := os.ReadFile(filepath.Join(dir, m.file+".trail")); err == nil && t.Failed() {
		path := filepath.Join(t.ArtifactDir(), m.file+".trail")
		if err := os.WriteFile(path, trail, 0o644); err == nil {
			t.Logf("trail in %s (kept with -artifacts)", path)
		}
	}
}
