// Package miwotel traces a miwnode.App with OpenTelemetry.
//
//	app, err := miwnode.New(miwnode.FromEnv(), miwotel.Trace())
package miwotel

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/miwnode/miwnode"
)

// scope is the instrumentation scope of the spans of runs.
const scope = "github.com/miwnode/miwnode/contrib/otel"

// Config configures [Trace]. Its fields start as OpenTelemetry's global ones.
type Config struct {
	// TracerProvider creates the spans.
	TracerProvider trace.TracerProvider
	// Propagator writes the trace into a forwarded request. It must match that of the HTTP server.
	Propagator propagation.TextMapPropagator
}

// Trace returns an option for miwnode.New with two effects:
//
//   - Each run of a schedule or of a Once is the root span of a trace. Other work gets no span, because it
//     can run for months.
//   - A request that Route forwards gets a client span, and continues its trace on the owner. The HTTP
//     server must be instrumented, as by otelhttp.NewHandler.
//
// It wraps the Around and Route.WrapTransport that earlier options have set.
func Trace(options ...func(*Config)) func(*miwnode.Config) {
	return func(app *miwnode.Config) {
		cfg := Config{TracerProvider: otel.GetTracerProvider(), Propagator: otel.GetTextMapPropagator()}
		for _, set := range options {
			set(&cfg)
		}
		app.Around = traceRuns(cfg.TracerProvider.Tracer(scope), app.Around)
		app.Route.WrapTransport = traceForwarding(cfg, app.Route.WrapTransport)
	}
}

type aroundFunc = func(ctx context.Context, info miwnode.RunInfo, run func(context.Context) error) error

func traceRuns(tracer trace.Tracer, inner aroundFunc) aroundFunc {
	if inner == nil {
		inner = func(ctx context.Context, _ miwnode.RunInfo, run func(context.Context) error) error { return run(ctx) }
	}
	return func(ctx context.Context, info miwnode.RunInfo, run func(context.Context) error) error {
		if info.Kind != "schedule" && info.Kind != "once" {
			return inner(ctx, info, run)
		}
		ctx, span := tracer.Start(ctx, info.Kind+" "+info.Name, trace.WithNewRoot(), trace.WithAttributes(attributes(info)...))
		defer span.End()
		err := inner(ctx, info, run)
		if err != nil {
			span.RecordError(err)
			span.SetStatus(codes.Error, err.Error())
		}
		return err
	}
}

func attributes(info miwnode.RunInfo) []attribute.KeyValue {
	// The token is text, because many backends round large numbers.
	all := []attribute.KeyValue{
		attribute.String("miwnode.key", info.Lease.Key()),
		attribute.String("miwnode.token", strconv.FormatUint(info.Lease.Token(), 10)),
	}
	if info.Kind == "schedule" {
		all = append(all, attribute.String("miwnode.due", info.Due.Format(time.RFC3339Nano)), attribute.Int("miwnode.attempt", info.Attempt))
	}
	return all
}

func traceForwarding(cfg Config, inner func(http.RoundTripper) http.RoundTripper) func(http.RoundTripper) http.RoundTripper {
	return func(transport http.RoundTripper) http.RoundTripper {
		if inner != nil {
			transport = inner(transport)
		}
		return otelhttp.NewTransport(transport, otelhttp.WithTracerProvider(cfg.TracerProvider), otelhttp.WithPropagators(cfg.Propagator))
	}
}
