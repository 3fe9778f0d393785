package server

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestGroupFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "shards.yaml")
	const text = `
group: shards
assigner: balanced
rebalance: graceful
max_moves: 3
capacity: 4.5
workloads:
  - key: a
    weight: 2
    run: ["sh", "-c", "exec ./shard a"]
  - key: b/1
    display_name: second
    labels: {disk: ssd}
    run: ./shard 'b 1'
`
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := readGroupFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want := groupFile{
		path: path, name: "shards", assigner: "balanced", rebalance: "graceful", maxMoves: 3, capacity: 4.5,
		workloads: []groupWorkload{
			{key: "a", weight: 2, argv: []string{"sh", "-c", "exec ./shard a"}},
			{key: "b/1", displayName: "second", weight: 1, labels: map[string]string{"disk": "ssd"}, argv: []string{"./shard", "b 1"}},
		},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}

	var out strings.Builder
	cmd := Command(func(string) (string, bool) { return "", false })
	cmd.SetArgs([]string{"--group", path, "--check-config", "--data-dir", filepath.Join(t.TempDir(), "data")})
	cmd.SetOut(&out)
	if err := cmd.Execute(); err != nil || !strings.Contains(out.String(), "valid") {
		t.Errorf("--check-config: error %v, output %q", err, out.String())
	}
}
