// Command tenants is an outbox relay with an owner for each tenant. docs/tenants.md builds it step by step.
//
// It listens on ADDR, and finds PostgreSQL through the PG* variables. If OTEL_TRACES_EXPORTER is
// "console", it writes its spans to standard output.
package main

//go:generate protoc -I eventspb --go_out=paths=source_relative:eventspb --go-grpc_out=paths=source_relative:eventspb events.proto

import (
	"cmp"
	"context"
	"log"
	"net/http"
	"os"

	"github.com/jackc/pgx/v5/pgxpool"
	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/stdout/stdouttrace"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/miwnode/miwnode"
	miwotel "github.com/miwnode/miwnode/contrib/otel"
)

func main() {
	if err := run(cmp.Or(os.Getenv("ADDR"), "127.0.0.1:8080")); err != nil {
		log.Fatal(err)
	}
}

func run(addr string) error {
	provider, err := startTracing()
	if err != nil {
		return err
	}
	defer provider.Shutdown(context.Background())
	db, err := pgxpool.New(context.Background(), "")
	if err != nil {
		return err
	}
	defer db.Close()

	app, err := miwnode.New(func(c *miwnode.Config) { c.Node.ServiceURL = "http://" + addr }, miwnode.FromEnv(), miwotel.Trace())
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("/", otelhttp.NewHandler(declare(app, db), "request"))
	mux.Handle("/probes/", http.StripPrefix("/probes", app.ProbeHandler()))

	server := &http.Server{Addr: addr, Handler: mux, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true) // for gRPC
	return serve(app, server)
}

func startTracing() (*sdktrace.TracerProvider, error) {
	provider := sdktrace.NewTracerProvider()
	if os.Getenv("OTEL_TRACES_EXPORTER") == "console" {
		exporter, err := stdouttrace.New()
		if err != nil {
			return nil, err
		}
		provider.RegisterSpanProcessor(sdktrace.NewBatchSpanProcessor(exporter))
	}
	otel.SetTracerProvider(provider)
	otel.SetTextMapPropagator(propagation.TraceContext{})
	return provider, nil
}
