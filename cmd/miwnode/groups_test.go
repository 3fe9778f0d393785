package main

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

// do sends an API request that must succeed.
func (n *nodeProcess) do(method, path string, body, out any) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), 10*time.Second)
	defer cancel()
	if _, err := n.client().Do(ctx, admin.Request{Method: method, Path: path, Body: body}, out); err != nil {
		n.t.Fatalf("%s %s of %s: %v", method, path, n.dir, err)
	}
}

func (n *nodeProcess) putGroup(name, assigner string, keys ...string) {
	n.t.Helper()
	req := wire.PutGroupRequest{Assigner: assigner}
	for _, k := range keys {
		req.Workloads = append(req.Workloads, wire.WorkloadRequest{Key: k})
	}
	n.do("PUT", "/v1/groups/"+name, req, nil)
}

// The group commands work on groups without members.
func TestGroups(t *testing.T) {
	c := newCLI(t)
	n := c.startNode("a", "--bind", "127.0.0.1:0")
	c = n.commandLine
	c.run("groups").ends(0).shows("No groups", "miwnode start --group")
	c.run("groups", "shards").ends(1).complains("not found", `"shards"`)
	c.run("jobs").ends(0).shows("No jobs were recorded", "Lease.Record")
	c.run("jobs", "--prefix", "x").ends(0).shows(`No job with the prefix "x"`)
	c.run("jobs", "nightly").ends(0).shows(`"nightly" was never recorded.`)
	c.run("pause", "a").ends(1).complains("no workload or worker is named", `"a"`, "miwnode groups")

	n.putGroup("shards", "balanced", "a", "b", "x/y")
	n.putGroup("others", "primary", "b")
	c.run("groups").ends(0).shows("GROUP", "shards", "balanced", "others", "primary", "3 inactive", "none (no members)")
	c.run("groups", "shards").ends(0).shows("assigner", "balanced", "planned", "never", "No members: nothing runs", "WORKLOAD", "x/y", "inactive")
	raw := c.run("groups", "shards", "-o", "json").ends(0)
	if !strings.HasPrefix(raw.out, `{"revision":`) || strings.Count(raw.out, "\n") != 1 {
		t.Errorf("-o json is not the answer as it came: %q", raw.out)
	}
	c.run("groups", "shards", "--limit", "2").ends(0).shows("more: --after b")
	c.run("groups", "shards", "--after", "b").ends(0).shows("x/y")
	c.run("groups", "shards", "--after", "y").ends(0).shows(`No entries after "y".`)
	c.run("groups", "--after", "t").ends(0).shows(`No entries after "t".`)

	// A workload is named by GROUP/WORKLOAD, or by its key if only one group has it.
	c.run("pause", "a", "--reason", "noisy", "--by", "op", "--expires-in", "1h").ends(0).shows("shards/a: paused")
	c.run("groups", "shards").ends(0).shows("paused until", ": noisy (op)")
	c.run("leases", "--after", "zz").ends(0).shows(`No entries after "zz".`)
	c.run("resume", "shards/a").ends(0).shows("shards/a: resumed")
	c.run("pause", "b").ends(2).complains(`"b" is in 2 groups`, "others/b", "shards/b")
	c.run("pause", "others/b").ends(0).shows("others/b: paused")
	c.run("pause", "x/y").ends(0).shows("shards/x/y: paused")
	c.run("resume", "shards/x/y").ends(0).shows("shards/x/y: resumed")
	c.run("pause", "others/a").ends(1).complains("no workload or worker is named", "others/a")
	c.run("unpin", "a").ends(0).shows("shards/a: not pinned")
	inst := firstCell(c.run("instances").ends(0).out)
	c.run("move", "a", "--to", "nobody").ends(1).complains("no instance", "nobody")
	c.run("move", "a", "--to", inst).ends(1).complains("member")
	c.run("pin", "a").ends(2).complains("--to is missing")
	c.run("__complete", "why", "").ends(0).shows("shards/a", "others/b")
	c.run("__complete", "plan", "").ends(0).shows("shards", "others")
	c.run("__complete", "move", "--to", "").ends(0).shows(inst)
	c.run("events", "--since", "0", "--type", "group.*", "--count", "2").ends(0).shows("group.updated", "key=shards")

	c.run("groups", "delete").ends(2).complains("GROUP is missing")
	c.run("groups", "delete", "others").ends(0).shows("others: deleted")
	c.run("groups", "delete", "others").ends(1).complains("not found", "others")
	c.run("groups").ends(0).shows("shards")

	n.do("POST", "/v1/jobs/record", wire.RecordJobRequest{Key: "nightly", Outcome: "failed", Detail: "no disk"}, nil)
	c.run("jobs").ends(0).shows("JOB", "nightly", "failed", "a")
	c.run("jobs", "nightly").ends(0).shows("nightly: 1 execution,", "FROM", "failed", "no disk")
	c.run("jobs", "nightly", "-o", "json").ends(0).shows(`"total":1`)
}

// Without a quorum, not_found is reported as possibly stale.
func TestGroups_UnknownWithoutQuorum(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/status":
			_, _ = io.WriteString(w, `{"revision":40,"node_id":"n1","cluster_id":"blue","quorum":{"voters":3,"alive":1,"ok":false}}`)
		case "/v1/groups/g":
			w.WriteHeader(http.StatusNotFound)
			_, _ = io.WriteString(w, `{"error":{"code":"not_found","message":"there is no group g"},"revision":40}`)
		case "/v1/singletons/why":
			w.WriteHeader(http.StatusNotFound)
			_, _ = io.WriteString(w, `{"error":{"code":"not_found","message":"no singleton"},"revision":40}`)
		default:
			_, _ = io.WriteString(w, `{"revision":40}`)
		}
	}))
	defer node.Close()
	c := newCLI(t)
	for _, args := range [][]string{{"why", "s01"}, {"pause", "s01"}, {"drain", "n2"}, {"groups", "g"}, {"worker", "stop", "mailer"}} {
		t.Run(args[0], func(t *testing.T) {
			c.in(t).run(append(args, "--addr", node.URL)...).ends(69).
				complains("no quorum", "1 of 3 voters are alive", "the replica of node n1 at revision 40", "may be stale", args[len(args)-1], "restart a majority")
		})
	}
}

// A node that stepped aside knows no leader, although the others have one.
func TestStatus_DiskErrorIsNotQuorumLoss(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"revision":40,"node_id":"n1","cluster_id":"blue","ready_reason":"not_ready: disk is full","quorum":{"voters":3,"alive":3,"ok":false}}`)
	}))
	defer node.Close()
	newCLI(t).run("status", "--addr", node.URL).ends(69).complains("not ready: disk is full; this is the replica of node n1 at revision 40")
}

func TestGroups_BadInput(t *testing.T) {
	c := newCLI(t)
	for _, b := range []struct {
		args  []string
		words []string
	}{
		{[]string{"groups", "a", "b"}, []string{`unexpected argument "b"`}},
		{[]string{"jobs", "a", "b"}, []string{`unexpected argument "b"`}},
		{[]string{"groups", "-o", "yaml"}, []string{"-o", "json"}},
		{[]string{"plan", "g", "-o", "yaml"}, []string{"-o", "json"}},
		{[]string{"why"}, []string{"WORKLOAD", "missing"}},
		{[]string{"plan"}, []string{"GROUP is missing"}},
		{[]string{"plan", "g", "--add", "-1"}, []string{"--add", "negative"}},
		{[]string{"plan", "g", "--add", "two"}, []string{"--add", "two"}},
		{[]string{"move", "a"}, []string{"--to is missing"}},
		{[]string{"pause"}, []string{"WORKLOAD", "missing"}},
		{[]string{"pause", "a", "--expires-in", "5"}, []string{"--expires-in"}},
		{[]string{"resume", "a", "--expires-in", "5s"}, []string{"unknown flag"}},
		{[]string{"move", "a", "--expires-in", "5s"}, []string{"unknown flag"}},
	} {
		t.Run(strings.Join(b.args, " "), func(t *testing.T) {
			c.in(t).run(b.args...).ends(2).complains(b.words...)
		})
	}
}
