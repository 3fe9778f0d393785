package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// runLeakyWorkers runs workers whose failures quote what they were given.
func runLeakyWorkers(t *testing.T, n *node.Node) *worker.Catalog {
	store, err := artifact.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	funcs := worker.Funcs(map[string]func(context.Context, worker.Run) error{
		"idle": idle{}.Run,
		"leak": func(_ context.Context, r worker.Run) error {
			return fmt.Errorf("cannot use %v, %v and %s", r.Args, r.Env, r.Config)
		},
		"exit": func(context.Context, worker.Run) error {
			return worker.Errorf(worker.TypeExited, "command exited with code 3")
		},
	})
	cat, err := worker.NewCatalog(n, func(c *worker.Config) {
		c.Runtimes = []worker.Runtime{funcs, loader{}}
		c.Artifacts = &worker.ArtifactFetcher{Store: store} // fetches no URL
		c.RunBackoff.Initial, c.RunBackoff.Max = time.Hour, time.Hour
	})
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- cat.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	return cat
}

func TestRoles_WorkerValuesStayHidden(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	n := startReady(t)
	cat, s := runLeakyWorkers(t, n), serveRoles(t, n)
	var ids []string
	create := func(fields string, reached func(worker.Worker) bool) worker.Worker {
		id := s.call("POST", "/v1/workers", `{"name": "w`+fmt.Sprint(len(ids))+`", "start": true, "args": ["hunter2"], "env": {"PASSWORD": "hunter2"}, "config": {"key": "hunter2"}, `+fields+`}`,
			asRole("admin")...).text("worker_id")
		ids = append(ids, id)
		var w worker.Worker
		waitUntil(t, n, fields, func() bool {
			w, _ = cat.Get(id)
			return reached(w)
		})
		return w
	}
	failed := func(w worker.Worker) bool { return w.Error != nil }
	digest := `, "sha256": "` + strings.Repeat("0", 64) + `"`
	gaveUp := create(`"runtime": "func", "source": "leak", "restart": "never"`, failed)
	exited := create(`"runtime": "func", "source": "exit", "restart": "never"`, failed)
	create(`"runtime": "func", "source": "leak"`, func(w worker.Worker) bool { return w.Failing != nil })
	signed := create(`"runtime": "exec", "source": "https://code.invalid/w?signature=hunter2#hunter2"`+digest, failed)
	create(`"runtime": "exec", "source": "https://user:1/hunter2@code.invalid/w"`+digest, failed)

	// What a node records for a stuck run, and for a worker that it cannot load.
	running := create(`"runtime": "func", "source": "idle"`, func(w worker.Worker) bool { return w.Token != 0 })
	stuck := create(`"runtime": "func", "source": "idle"`, func(w worker.Worker) bool { return w.Token != 0 })
	own, _ := n.View().Instance(n.Status().InstanceID)
	for _, op := range []fsm.Op{
		&fsm.RecordStuck{Key: fsm.WorkerKey(stuck.ID), Token: stuck.Token, SessionId: own.ID, Detail: "main.login(hunter2)"},
		&fsm.Release{Key: fsm.WorkerKey(running.ID), Token: running.Token, SessionId: own.ID, Failure: "cannot load hunter2"},
	} {
		if res, err := n.Propose(t.Context(), op); err != nil || fsm.ResultErr(res) != nil {
			t.Fatal(res, err)
		}
	}

	for deadline, tick := time.Now().Add(time.Minute), time.Tick(20*time.Millisecond); n.Attention().Counts["stuck"] == 0; <-tick {
		if time.Now().After(deadline) {
			t.Fatalf("the stuck worker is not listed: %+v", n.Attention())
		}
	}

	// read calls a route with every parameter that could show a worker.
	read := func(route, role string) (all string) {
		method, path, _ := strings.Cut(strings.Replace(route, "{name}", "workers", 1), " ")
		if path == "/v1/events" {
			next := s.stream(t.Context(), path+"?since=0", asRole(role)...)
			for e := next(); ; e = next() {
				if all += string(e.Data); e.Type == "workload.failed" {
					return all
				}
			}
		}
		for _, id := range ids {
			query := ""
			if strings.HasSuffix(path, "/why") {
				query = "?workload=" + id
			}
			all += string(s.call(method, strings.Replace(path, "{id}", id, 1)+query, "", asRole(role)...).raw)
		}
		return all
	}
	var revealing []string
	for _, route := range api.Routes() {
		roles := strings.Fields(routeRoles[route])
		if !slices.Contains(roles, "read") {
			continue
		}
		for _, role := range roles {
			if text := read(route, role); !strings.Contains(text, "hunter2") {
				continue
			} else if role == "admin" {
				revealing = append(revealing, route)
			} else {
				t.Errorf("%s as %s: %s", route, role, text)
			}
		}
	}
	want := []string{
		"GET /v1/events", "GET /v1/events/recent", "GET /v1/groups", "GET /v1/groups/{name}", "GET /v1/groups/{name}/why",
		"GET /v1/history", "GET /v1/jobs", "GET /v1/leases", "GET /v1/status", "GET /v1/workers", "GET /v1/workers/{id}",
	}
	if slices.Sort(revealing); !slices.Equal(revealing, want) {
		t.Errorf("admin sees the values in %v, want %v", revealing, want)
	}

	for _, c := range []struct {
		role, id, field string
		want            any
	}{
		{"read", gaveUp.ID, "redacted", true},
		{"read", gaveUp.ID, "env.PASSWORD", ""},
		{"read", gaveUp.ID, "config", nil},
		{"read", gaveUp.ID, "args", nil},
		{"read", gaveUp.ID, "error.type", "run_failed"},
		{"read", gaveUp.ID, "error.message", "(hidden)"},
		{"read", exited.ID, "error.message", "command exited with code 3"},
		{"read", signed.ID, "source", "https://code.invalid/w"},
		{"admin", gaveUp.ID, "redacted", nil},
		{"admin", gaveUp.ID, "env.PASSWORD", "hunter2"},
	} {
		if got := s.call("GET", "/v1/workers/"+c.id, "", asRole(c.role)...).ok(200).at(c.field); got != c.want {
			t.Errorf("%s as %s: got %v, want %v", c.field, c.role, got, c.want)
		}
	}
}
