package main

import (
	"maps"
	"strings"
	"testing"
)

func TestJobs_Kind(t *testing.T) {
	addr := serveStatus(t, `{"quorum":{"ok":true},"jobs":[{"key":"miw/group/shards/keys"},{"key":"miw/worker/w1/runs"},{"key":"nightly"},{"key":"schedules/report"}]}`)
	got := map[string]string{}
	for line := range strings.Lines(newCLI(t).run("jobs", "--addr", addr).ends(0).out) {
		cells := strings.Fields(line)
		got[cells[0]] = cells[len(cells)-1]
	}
	want := map[string]string{"JOB": "KIND", "miw/group/shards/keys": "internal", "miw/worker/w1/runs": "internal", "nightly": "job", "schedules/report": "schedule"}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
