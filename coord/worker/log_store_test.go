package worker

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// newLogStore returns a store on a node that has n workers.
func newLogStore(t *testing.T, n int) (*logStore, []logKey) {
	c := nodetest.New(t, nodetest.Config{Nodes: 1, Seed: 1})
	c.WaitReady()
	var creates sync.WaitGroup
	for i := range n {
		creates.Go(func() {
			if _, err := NewClient(c.Node(0)).Create(t.Context(), Spec{Name: fmt.Sprint("w", i), Runtime: RuntimeFunc, Source: "f"}); err != nil {
				t.Error(err)
			}
		})
	}
	creates.Wait()
	var keys []logKey
	for w := range c.Node(0).View().Workers("") {
		keys = append(keys, logKeyOf(w))
	}
	return &logStore{c: c.Node(0), buffers: map[logKey]*logBuffer{}}, keys
}

func storedTexts(t *testing.T, s *logStore, key logKey) (texts []string) {
	t.Helper()
	reply, _ := s.serve(fmt.Appendf(nil, `{"worker_id":%q,"created_at":%d}`, key.WorkerID, key.CreatedAt))
	var lines []LogLine
	if err := json.Unmarshal(reply, &lines); err != nil {
		t.Fatal(err)
	}
	for _, l := range lines {
		texts = append(texts, l.Text)
	}
	return texts
}

func TestLogStore_FloodsEvictOnlyTheirOwnLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, keys := newLogStore(t, 2100)
		s.add(keys[0], 1, "stdout", "last words")
		s.add(keys[1], 1, "stderr", "fatal")
		for range 5000 {
			s.add(keys[1], 1, "stdout", "")
		}
		if got := len(storedTexts(t, s, keys[1])); got != 910 {
			t.Errorf("kept %d lines, want 910", got)
		}
		long := strings.Repeat("€", 5000)
		for _, key := range keys[2:] {
			for range 5 {
				s.add(key, 1, "stdout", long)
				s.add(key, 1, "stderr", long)
			}
		}
		for i, want := range []string{"last words", "fatal", strings.Repeat("€", 682) + "…"} {
			if got := storedTexts(t, s, keys[i])[0]; got != want {
				t.Errorf("worker %d begins with %q, want %q", i, got, want)
			}
		}
		total := 0
		for _, b := range s.buffers {
			for _, q := range b {
				for _, l := range q.lines {
					if total += len(l.text) + lineOverhead; !utf8.ValidString(l.text) {
						t.Fatalf("invalid text %q", l.text)
					}
				}
			}
		}
		if total > 32<<20 {
			t.Errorf("kept %d bytes", total)
		}
	})
}

func runCatalog(t *testing.T, s *logStore) *Catalog {
	cat, err := NewCatalog(s.c, func(c *Config) {
		c.Runtimes = []Runtime{Funcs(map[string]func(context.Context, Run) error{"f": nil})}
	})
	if err != nil {
		t.Fatal(err)
	}
	go cat.Run(t.Context())
	return cat
}

func TestLastHolders_AllMembersWithoutHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newLogStore(t, 1)
		runCatalog(t, s)
		time.Sleep(time.Second)
		if holders, known := lastHolders(s.c.View(), &fsm.Worker{ID: "w", StartedAfter: 1}); known || len(holders) != 1 {
			t.Errorf("started: got %v, %t", holders, known)
		}
		if holders, known := lastHolders(s.c.View(), &fsm.Worker{ID: "w"}); !known || len(holders) != 0 {
			t.Errorf("never started: got %v, %t", holders, known)
		}
	})
}

func TestLogStore_FreesDeletedWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, keys := newLogStore(t, 2)
		cat := runCatalog(t, s)
		s = &cat.output
		s.add(keys[0], 1, "stdout", "a")
		s.add(keys[1], 1, "stdout", "b")
		time.Sleep(5 * time.Second)
		if err := cat.Delete(t.Context(), keys[0].WorkerID); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		s.add(keys[0], 1, "stdout", "still stopping")
		s.add(logKey{keys[1].WorkerID, 1}, 1, "stdout", "an earlier worker with this ID")
		if got := fmt.Sprint(storedTexts(t, s, keys[0]), storedTexts(t, s, keys[1])); got != "[] [b]" {
			t.Errorf("kept %s", got)
		}
	})
}

type secretValue string

func (secretValue) LogValue() slog.Value { return slog.StringValue("hidden") }

func TestRunHandler_KeepsInfoAtAnyLevel(t *testing.T) {
	for level, records := range map[slog.Level]int{slog.LevelDebug: 3, slog.LevelError: 0} {
		var kept, logged strings.Builder
		log := slog.New(&runHandler{
			next: slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: level}),
			keep: func(stream, text string) { fmt.Fprintf(&kept, "%s: %s\n", stream, text) },
		}).With("a", 1).WithGroup("g")
		log.Debug("detail")
		log.Info("two\nlines", slog.Group("h", "key", secretValue("x")))
		fmt.Fprintln(NewOutput(log, "stderr"), "raw")
		if want := "log: INFO two\nlog: lines a=1 g.h.key=hidden\nstderr: raw\n"; kept.String() != want || strings.Count(logged.String(), "\n") != records {
			t.Errorf("at %v: kept %q, logged %q", level, &kept, &logged)
		}
	}
}
