// Package miwprom adds the metrics of a [miwnode.App] to a program's own Prometheus registry.
//
// It is the only package of this module that imports the Prometheus client. Importing that client
// registers /debug/vars, which shows the program's command line, with [net/http.DefaultServeMux],
// so a program that uses it should give its public server another mux.
package miwprom

import (
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode"
)

// Collector returns a collector of [miwnode.App.Metrics]. It has metrics only while the App runs, so
// that of a later App can share the registry. Register it only once: a registry does not detect a
// duplicate until it is scraped.
func Collector(app *miwnode.App) prometheus.Collector { return &collector{app, app.Metrics()} }

type collector struct {
	app     *miwnode.App
	metrics prometheus.Gatherer
}

// Describe sends nothing, because the set of metrics is not known in advance.
func (*collector) Describe(chan<- *prometheus.Desc) {}

func (c *collector) Collect(out chan<- prometheus.Metric) {
	families, err := c.metrics.Gather()
	if err != nil { // passing it on would fail the scrape of the program's own metrics
		c.app.Logger().Warn("cannot gather some metrics", "error", err)
	}
	for _, f := range families {
		desc := prometheus.NewDesc(f.GetName(), f.GetHelp(), nil, nil)
		for _, m := range f.Metric {
			out <- gatheredMetric{desc, m}
		}
	}
}

type gatheredMetric struct {
	desc  *prometheus.Desc
	value *dto.Metric
}

func (m gatheredMetric) Desc() *prometheus.Desc { return m.desc }

func (m gatheredMetric) Write(out *dto.Metric) error {
	proto.Merge(out, m.value)
	return nil
}
