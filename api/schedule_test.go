package api_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/node"
)

// awaitSchedule waits until a field of a schedule has the given value.
func awaitSchedule(t *testing.T, n *node.Node, s *testAPI, name, field string, want any) *response {
	t.Helper()
	changed, stop := n.Watch(fsm.JobTopic("schedules/"+name), fsm.GroupTopic("schedules"))
	defer stop()
	for timeout := time.After(30 * time.Second); ; {
		got := s.call("GET", "/v1/schedules/"+url.PathEscape(name), "")
		if got.at(field) == want {
			return got.ok(200)
		}
		select {
		case <-changed:
		case <-timeout:
			t.Fatalf("%s is not %v: %s", field, want, got.raw)
		}
	}
}

func TestSchedules(t *testing.T) {
	t.Parallel()
	n := startReady(t)
	s := serve(t, n)
	if empty := s.call("GET", "/v1/schedules", "").ok(200); !strings.Contains(string(empty.raw), `"schedules":[]`) {
		t.Errorf("without schedules: %s", empty.raw)
	}
	s.call("GET", "/v1/schedules/report", "").refused(404, "not_found", "report")
	s.call("POST", "/v1/schedules/report/trigger", "").refused(404, "not_found", "report")

	results := make(chan error)
	run := func(ctx context.Context, _ schedule.Run) error {
		select {
		case err := <-results:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	scheduler := schedule.New(n, schedule.Config{})
	defs := []schedule.Definition{{Name: "report", Expression: "0 9 29 2 *", Zone: "Asia/Tokyo", Func: run}, {Name: "a/b c", Expression: "@yearly", Func: run}}
	if err := scheduler.Set(defs); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- scheduler.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	await := func(name, field string, want any) *response { return awaitSchedule(t, n, s, name, field, want) }

	await("a/b c", "status", "idle")
	idle := await("report", "status", "idle")
	if idle.text("expression") != "0 9 29 2 *" || idle.text("zone") != "Asia/Tokyo" || idle.text("owner") != n.InstanceID() ||
		!strings.HasSuffix(idle.text("next_due"), "-02-29T00:00:00Z") || idle.at("last_run") != nil || idle.at("last_success_at") != nil {
		t.Errorf("before the first run: %s", idle.raw)
	}
	if page := s.call("GET", "/v1/schedules?limit=1&consistency=linearizable", "").ok(200); page.count("schedules") != 1 || page.text("next") != "a/b c" {
		t.Errorf("first page: %s", page.raw)
	}
	if page := s.call("GET", "/v1/schedules?limit=1&after=a/b+c", "").ok(200); page.text("schedules.0.name") != "report" || page.at("next") != nil {
		t.Errorf("second page: %s", page.raw)
	}

	trigger := func(key string) *response {
		return s.call("POST", "/v1/schedules/report/trigger", `{"by": "ops"}`, "Idempotency-Key", key).ok(202)
	}
	trigger("first")
	await("report", "status", "running")
	trigger("first")
	if got := s.call("GET", "/v1/schedules/report", ""); got.at("triggered_at") != nil {
		t.Errorf("a retry triggers another run: %s", got.raw)
	}
	trigger("second")
	if got := s.call("GET", "/v1/schedules/report", ""); got.at("triggered_at") == nil {
		t.Errorf("no trigger is pending: %s", got.raw)
	}
	results <- nil
	await("report", "last_outcome.outcome", "succeeded")
	if got := await("report", "last_run.outcome", "started"); got.at("last_outcome.outcome") != "succeeded" {
		t.Errorf("a run in progress hides the outcome of the previous one: %s", got.raw)
	}
	results <- errors.New("no disk")
	ran := await("report", "counts.failed", json.Number("1"))
	for path, want := range map[string]any{
		"counts.succeeded": json.Number("1"), "counts.lost": json.Number("0"), "last_run.detail": "no disk", "last_success_at": ran.at("recent.0.ended_at"),
		"recent.0.outcome": "succeeded", "recent.0.manual": true, "recent.0.attempt": json.Number("1"), "recent.0.detail": "triggered by ops",
	} {
		if ran.at(path) != want {
			t.Errorf("%s is %v, want %v", path, ran.at(path), want)
		}
	}
	if job := s.call("GET", "/v1/jobs?key=schedules/report", "").ok(200); job.at("jobs.0.recent.0.due") == nil {
		t.Errorf("the job record has no due time: %s", job.raw)
	}

	seconds := func(field string) float64 {
		at, err := time.Parse(time.RFC3339, ran.text(field))
		if err != nil {
			t.Fatal(err)
		}
		return float64(at.UnixNano()) / 1e9
	}
	metrics := string(s.call("GET", "/metrics", "").raw)
	for _, line := range []string{
		fmt.Sprint(`miw_schedule_last_success_timestamp_seconds{schedule="report"} `, seconds("last_success_at")),
		fmt.Sprint(`miw_schedule_next_due_timestamp_seconds{schedule="report"} `, seconds("next_due")),
		`miw_schedule_last_success_timestamp_seconds{schedule="a/b c"} 0`,
		`miw_schedule_outcomes_total{outcome="failed",schedule="report"} 1`,
		`miw_schedule_status{schedule="report",status="idle"} 1`,
	} {
		if !strings.Contains(metrics, "\n"+line+"\n") {
			t.Errorf("the metrics lack %s", line)
		}
	}

	s.call("POST", "/v1/schedules/report/trigger", `{"now": true}`).refused(400, "invalid_argument", "now")
	s.call("POST", "/v1/groups/schedules/pause", `{"workload": "report", "reason": "audit"}`).ok(202)
	if paused := await("report", "status", "paused"); paused.text("pause.reason") != "audit" || paused.at("next_due") != nil {
		t.Errorf("paused: %s", paused.raw)
	}
	s.call("POST", "/v1/schedules/report/trigger", "").refused(409, "wrong_state", "paused")
	if err := scheduler.Set(defs[:1]); err != nil {
		t.Fatal(err)
	}
	await("a/b c", "status", "undeclared")
	s.call("DELETE", "/v1/schedules/a%2Fb%20c", "").ok(200)
	s.call("GET", "/v1/schedules/a%2Fb%20c", "").refused(404, "not_found", "a/b c")
}

func TestSchedules_RetryAndRepeat(t *testing.T) {
	t.Parallel()
	n := startReady(t)
	s := serve(t, n)
	scheduler := schedule.New(n, schedule.Config{})
	if err := scheduler.Set([]schedule.Definition{{
		Name: "invoices", Expression: "0 6 L 2 *", Zone: "Europe/Berlin", Retries: 1, RetryDelay: time.Hour,
		Func: func(_ context.Context, r schedule.Run) error {
			return map[int]error{1: errors.New("no bank")}[r.Attempt]
		},
	}}); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- scheduler.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	await := func(field string, want any) *response { return awaitSchedule(t, n, s, "invoices", field, want) }
	repeat := func(due string, header ...string) *response {
		return s.call("POST", "/v1/schedules/invoices/trigger", `{"due": "`+due+`"}`, header...)
	}
	next := await("status", "idle").text("next_due")

	const nearest = "the nearest are 2023-02-28T06:00:00+01:00 and 2024-02-29T06:00:00+01:00"
	for due, want := range map[string]string{
		"2024-02-28T06:00:00+01:00": nearest, "2023-02-28T06:00:00Z": nearest, "2023-02-28T05:00:00.001Z": nearest,
		"0001-01-01T00:00:00Z": "the nearest is 1970-02-28T06:00:00+01:00", "1970-01-01T00:00:00Z": "the nearest is",
		"": "with its zone", "2024-02-29T06:00:00": "with its zone",
	} {
		repeat(due).refused(400, "invalid_argument", want)
	}
	repeat(next).refused(409, "wrong_state", "has yet to run")
	s.call("POST", "/v1/schedules/other/trigger", `{"due": "2024-02-29T05:00:00Z"}`).refused(404, "not_found", "other")
	s.call("DELETE", "/v1/schedules/invoices", `{"due": "2024-02-29T05:00:00Z"}`).refused(400, "invalid_argument", "only to a trigger")

	repeat("2024-02-29T06:00:00+01:00", "Idempotency-Key", "leap").ok(202)
	got := await("status", "retrying")
	ended, _ := time.Parse(time.RFC3339, got.text("last_run.ended_at"))
	retryAt, err := time.Parse(time.RFC3339, got.text("retry_at"))
	if err != nil || retryAt.Sub(ended) != time.Hour || got.text("last_run.due") != "2024-02-29T05:00:00Z" || got.at("last_run.manual") != true {
		t.Errorf("after the failure: %s", got.raw)
	}
	metrics := func() string { return string(s.call("GET", "/metrics", "").raw) }
	for _, line := range []string{
		fmt.Sprint(`miw_schedule_retry_timestamp_seconds{schedule="invoices"} `, float64(retryAt.UnixNano())/1e9),
		`miw_schedule_status{schedule="invoices",status="retrying"} 1`,
	} {
		if !strings.Contains(metrics(), "\n"+line+"\n") {
			t.Errorf("the metrics lack %s", line)
		}
	}
	repeat("2024-02-29T06:00:00+01:00", "Idempotency-Key", "leap").ok(202)
	repeat("2024-02-29T05:00:00Z").refused(409, "wrong_state", "yet to be retried")
	repeat("2023-02-28T05:00:00Z").ok(202)
	await("triggered_due", "2023-02-28T05:00:00Z")
	repeat("2022-02-28T05:00:00Z").refused(409, "wrong_state", "is pending")

	s.call("POST", "/v1/schedules/invoices/trigger", "").ok(202)
	await("counts.failed", json.Number("2"))
	s.call("POST", "/v1/schedules/invoices/trigger", "").ok(202)
	got = await("counts.succeeded", json.Number("2"))
	if got.text("status") != "idle" || got.at("retry_at") != nil || got.count("recent") != 4 || got.text("next_due") != next {
		t.Errorf("after the retries: %s", got.raw)
	}
	if strings.Contains(metrics(), "miw_schedule_retry_timestamp_seconds{") {
		t.Error("the metrics still show a retry")
	}
}
