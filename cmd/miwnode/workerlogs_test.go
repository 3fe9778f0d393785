package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

func TestWorkerLogs(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0")
	c := n.commandLine
	c.write("w.sh", "#!/bin/sh\necho first >&2\nprintf '\\033[2J\\302\\233\\377\\r\\tlast' >&2\nexit 1\n")
	c.run("worker", "create", "w", "--source", "w.sh", "--restart", "never", "--wait").ends(0)
	c.run("worker", "logs", "w").ends(0).complains("no recent output")
	c.run("worker", "logs", "w", "-o", "json").ends(0).shows(`"lines":[],"missing":[]`)
	c.run("worker", "start", "w").ends(0)
	n.says("worker failed")
	c.run("worker", "logs", "w").ends(0).shows("stderr  first\n", `stderr  \x1b[2J\u009b`+"\uFFFD"+`\r    last`, "run     ended after", "failed: command exited with code 1\n")
	r := c.run("worker", "logs", "w", "--tail", "2", "-o", "json").ends(0).shows(`"stream":"stderr","text":"\u001b[2J\u009b`)
	if strings.Contains(r.out, "first") {
		t.Errorf("--tail 2 printed %s", r.out)
	}
	c.run("worker", "logs", "w", "--tail", "0").ends(2).complains("--tail is 0")
	c.run("worker", "logs", "other").ends(1).complains(`no worker "other"`)
}

func TestRecentOutput(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("/v1/workers/w/logs", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(wire.WorkerLogs{Lines: []worker.LogLine{
			{At: time.Unix(1, 0), Stream: "stderr", Text: "old"},
			{At: time.Unix(2, 0), Stream: "stderr", Text: "fatal\a"},
			{At: time.Unix(3, 0), Stream: "stdout", Text: "a"},
			{At: time.Unix(4, 0), Stream: "stdout", Text: "b"},
			{At: time.Unix(5, 0), Stream: "run", Text: "ended"},
		}})
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	c, err := admin.NewClient(admin.Config{Addr: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	a := &app{timeout: time.Minute}
	for lines, want := range map[int]string{2: "fatal\\a\nb", 9: "fatal\\a\na\nb"} {
		if got := a.recentOutput(t.Context(), c, "w", time.Unix(2, 0), lines); got != want {
			t.Errorf("%d lines: got %q, want %q", lines, got, want)
		}
	}
	if got := a.recentOutput(t.Context(), c, "other", time.Time{}, 9); got != "" {
		t.Errorf("got %q after an error", got)
	}
}
