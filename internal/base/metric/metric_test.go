package metric_test

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/common/expfmt"

	"github.com/miwnode/miwnode/internal/base/metric"
)

func text(t *testing.T, g metric.Gatherer) string {
	t.Helper()
	families, err := g.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	for _, f := range families {
		if _, err := expfmt.MetricFamilyToText(&out, f); err != nil {
			t.Fatal(err)
		}
	}
	return out.String()
}

func TestSameAsThePrometheusClient(t *testing.T) {
	want := prometheus.NewPedanticRegistry()
	auto := promauto.With(want)
	theirs := auto.NewHistogram(prometheus.HistogramOpts{Name: "took_seconds", Help: "Time.", Buckets: prometheus.ExponentialBuckets(0.0001, 2.5, 12)})
	ours := metric.NewHistogram("took_seconds", "Time.", 0.0001, 2.5, 12)
	for _, d := range []time.Duration{0, 100 * time.Microsecond, 101 * time.Microsecond, time.Second, time.Hour} {
		theirs.Observe(d.Seconds())
		ours.Observe(d)
	}
	var counts metric.Counts
	vec := auto.NewCounterVec(prometheus.CounterOpts{Name: "ended_total", Help: "Ended."}, []string{"reason"})
	for label, n := range map[string]uint64{"b": 2, "a\n\"": 1, "c": 0} {
		vec.WithLabelValues(label).Add(float64(n))
		counts.Add(label, n)
	}
	gauges := auto.NewGaugeVec(prometheus.GaugeOpts{Name: "up", Help: "Up."}, []string{"z", "a"})
	gauges.WithLabelValues("1", "2").Set(1)
	gauges.WithLabelValues("2", "1").Set(0)

	up := metric.Gauge("up", "Up.", "z", "a")
	got := metric.Gatherers{metric.Func(func(s metric.Scrape) { s.AddBool(up, true, "1", "2") }), metric.Func(func(s metric.Scrape) {
		s.AddBool(up, false, "2", "1")
		ours.Collect(s)
		counts.Collect(s, metric.Counter("ended_total", "Ended.", "reason"))
	})}
	if got, want := text(t, got), text(t, want); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestGatherers_KeepTheFirstOfTwoTypes(t *testing.T) {
	of := func(d *metric.Desc) metric.Func { return func(s metric.Scrape) { s.Add(d, 1) } }
	families, err := metric.Gatherers{of(metric.Gauge("a", "")), of(metric.Counter("a", "")), of(metric.Counter("b", ""))}.Gather()
	if err == nil || len(families) != 2 || len(families[0].Metric) != 1 || families[0].Metric[0].Gauge == nil {
		t.Errorf("got %v, %v", families, err)
	}
}

func TestRegister_ReturnsTheFirstOfAType(t *testing.T) {
	var r metric.Registry
	first := metric.Register(&r, new(metric.Registry))
	if second := metric.Register(&r, new(metric.Registry)); second != first {
		t.Error("the second was added")
	}
}
