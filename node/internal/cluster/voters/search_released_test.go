package voters

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const (
	release030 = "bbf7289ac0294384aafa1b1b5d0edd32316d588c"
	inputs030  = `package voters
func describeCluster(s Cluster, _ scenario) Cluster { s.Shrink, s.FailTogetherAfter = true, 15*s.FailAfter; return s }
func describeMember(m Member, _ replica) Member { return m }
func mayTimeOut(Cluster, string) bool { return false }`
)

// The search must find the known faults in the rules of 0.3.0, which come from the git history.
func TestSearch_FindsReleasedFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("it compiles another package")
	}
	if exec.Command("git", "cat-file", "-e", release030).Run() != nil {
		t.Skip("the git history lacks 0.3.0")
	}
	t.Parallel()
	must := func(b []byte, err error) []byte {
		if t.Helper(); err != nil {
			t.Fatalf("%v\n%s", err, b)
		}
		return b
	}
	dir, replace := t.TempDir(), map[string]string{}
	write := func(name string, content []byte) string {
		must(nil, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		return filepath.Join(dir, name)
	}
	current, _ := filepath.Glob("*.go")
	for _, name := range current {
		if name != "search_test.go" && name != "search_model_test.go" {
			replace[name] = "" // deleted
		}
	}
	for _, name := range []string{"plan.go", "placement.go", "preferred.go"} {
		source := must(exec.Command("git", "show", release030+":node/internal/voters/"+name).Output())
		replace[name] = write(name, bytes.ReplaceAll(source, []byte("/fsm/fsmpb"), []byte("/internal/pb/fsmpb")))
	}
	replace["search_inputs_test.go"] = write("inputs.go", []byte(inputs030))
	overlay, binary := write("overlay.json", must(json.Marshal(map[string]any{"Replace": replace}))), filepath.Join(dir, "search")
	must(exec.Command("go", "test", "-c", "-vet=off", "-overlay", overlay, "-o", binary).CombinedOutput())

	for name, fault := range map[string]string{
		"ephemeral_once":     "a pending Once gets half the votes",
		"ephemeral_expect_1": "a lone voter promotes a second too early",
		"ephemeral_expect_5": "a replica is ready without fault tolerance",
		"ephemeral":          "a replica is ready without fault tolerance",
		"statefulset":        "the cluster settles without fault tolerance",
	} {
		out, _ := exec.Command(binary, "-test.run", "^TestSearch$/^"+name+"$").CombinedOutput()
		if t.Logf("%s", out); !strings.Contains(string(out), fault) {
			t.Errorf("%s: the search does not find that %s", name, fault)
		}
	}
}
