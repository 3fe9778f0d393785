package worker

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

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
	a := &cli.App{Timeout: time.Minute}
	for lines, want := range map[int]string{2: "fatal\\a\nb", 9: "fatal\\a\na\nb"} {
		if got := recentOutput(t.Context(), a, c, "w", time.Unix(2, 0), lines); got != want {
			t.Errorf("%d lines: got %q, want %q", lines, got, want)
		}
	}
	if got := recentOutput(t.Context(), a, c, "other", time.Time{}, 9); got != "" {
		t.Errorf("got %q after an error", got)
	}
}
