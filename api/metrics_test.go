package api_test

import (
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"

	"github.com/miwnode/miwnode/api"
)

func TestMetrics_NegotiatesAsThePrometheusClient(t *testing.T) {
	n := startReady(t)
	ours, theirs := api.HealthHandler(n), promhttp.HandlerFor(n.Metrics(), promhttp.HandlerOpts{})
	const protobuf = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited"
	for _, accept := range []string{"", "*/*", "text/plain;version=0.0.4", "application/openmetrics-text", protobuf} {
		for _, encoding := range []string{"", "gzip", "br, gzip;q=0.5", "gzip;q=0", "identity"} {
			req := httptest.NewRequest("GET", "/metrics", nil)
			req.Header = http.Header{"Accept": {accept}, "Accept-Encoding": {encoding}}
			got, want := httptest.NewRecorder(), httptest.NewRecorder()
			ours.ServeHTTP(got, req)
			theirs.ServeHTTP(want, req)
			for _, name := range []string{"Content-Type", "Content-Encoding", "Vary"} {
				if !slices.Equal(got.Header()[name], want.Header()[name]) {
					t.Errorf("%q, %q: %s is %q, want %q", accept, encoding, name, got.Header()[name], want.Header()[name])
				}
			}
			var body io.Reader = got.Body
			var err error
			if got.Header().Get("Content-Encoding") == "gzip" {
				if body, err = gzip.NewReader(body); err != nil {
					t.Fatal(err)
				}
			}
			if err := expfmt.NewDecoder(body, expfmt.ResponseFormat(got.Header())).Decode(new(dto.MetricFamily)); err != nil {
				t.Errorf("%q, %q: %v", accept, encoding, err)
			}
		}
	}
}
