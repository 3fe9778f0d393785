package miwotel_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/miwnode/miwnode"
	miwotel "github.com/miwnode/miwnode/contrib/otel"
	"github.com/miwnode/miwnode/miwtest"
)

// traced returns an option that records the spans of a cluster, after the App options before.
func traced(before ...func(*miwnode.Config)) (*tracetest.SpanRecorder, trace.TracerProvider, func(*miwtest.Config)) {
	spans := tracetest.NewSpanRecorder()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans))
	return spans, provider, func(c *miwtest.Config) {
		c.AppOptions = append(before, miwotel.Trace(func(c *miwotel.Config) {
			c.TracerProvider, c.Propagator = provider, propagation.TraceContext{}
		}))
	}
}

func TestTrace_EachScheduledRunHasASpan(t *testing.T) {
	var wrapped atomic.Int32
	spans, provider, option := traced(func(c *miwnode.Config) {
		c.Around = func(ctx context.Context, _ miwnode.RunInfo, run func(context.Context) error) error {
			wrapped.Add(1)
			return run(ctx)
		}
	})
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
				l.Sleep(ctx, time.Hour)
				return nil
			})
			app.Schedule("report", "* * * * *", func(ctx context.Context, r miwnode.ScheduleRun) error {
				if r.Attempt == 1 {
					panic("no rows")
				}
				_, span := provider.Tracer("app").Start(ctx, "query")
				span.End()
				return nil
			}, func(c *miwnode.ScheduleConfig) { c.Retries = 1 })
			return app.Run(ctx)
		})
		time.Sleep(90 * time.Second)
	}, option)

	ended := spans.Ended()
	if len(ended) != 3 || len(spans.Started()) != 3 || wrapped.Load() < 3 {
		t.Fatalf("%d spans have ended, want 3; the earlier Around saw %d runs", len(ended), wrapped.Load())
	}
	failed, query, retry := ended[0], ended[1], ended[2]
	if failed.Name() != "schedule report" || failed.Status() != (sdktrace.Status{Code: codes.Error, Description: "panic: no rows"}) {
		t.Errorf("the first span is %q with %v", failed.Name(), failed.Status())
	}
	if query.Parent().SpanID() != retry.SpanContext().SpanID() || retry.Parent().IsValid() || retry.Status().Code != codes.Unset {
		t.Errorf("the retry is not a successful root with the query as its child")
	}
	got := attribute.NewSet(retry.Attributes()...)
	for key, want := range map[attribute.Key]string{"miwnode.key": "schedules/report", "miwnode.attempt": "2", "miwnode.due": "2000-01-01T00:01:00Z"} {
		if value, _ := got.Value(key); value.String() != want {
			t.Errorf("%s is %q, want %q", key, value.String(), want)
		}
	}
}

func TestTrace_ForwardedRequestIsOneTrace(t *testing.T) {
	spans, provider, option := traced()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Singleton("echo", func(ctx context.Context, l *miwnode.Lease) error {
				return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					_, span := provider.Tracer("app").Start(r.Context(), "handler")
					defer span.End()
					_, _ = io.Copy(w, r.Body)
				}))
			})
			route := app.Route(func(*http.Request) string { return "echo" })
			n.Serve(otelhttp.NewHandler(route, "server", otelhttp.WithTracerProvider(provider), otelhttp.WithPropagators(propagation.TraceContext{})))
			return app.Run(ctx)
		})
		other := (c.WaitOwner("echo") + 1) % c.Len()
		resp, err := c.Do(other, httptest.NewRequest("POST", "/", strings.NewReader("hello")))
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(resp.Body)
		if err := errors.Join(err, resp.Body.Close()); err != nil || string(body) != "hello" {
			t.Fatalf("the response is %q, %v", body, err)
		}
		time.Sleep(time.Second)
	}, option)

	byID := map[trace.SpanID]sdktrace.ReadOnlySpan{}
	var span sdktrace.ReadOnlySpan
	for _, s := range spans.Ended() {
		if byID[s.SpanContext().SpanID()] = s; s.Name() == "handler" {
			span = s
		}
	}
	var kinds []string
	for ; span != nil; span = byID[span.Parent().SpanID()] {
		kinds = append(kinds, span.SpanKind().String())
	}
	if got, want := strings.Join(kinds, " < "), "internal < server < client < server"; got != want || len(byID) != 4 {
		t.Errorf("of %d spans, the handler's ancestry is %s, want %s", len(byID), got, want)
	}
}
