package miwnode

import (
	"log/slog"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Collector returns the metrics of [App.ProbeHandler], for the program's own Prometheus registry:
//
//	registry.MustRegister(app.Collector())
//
// All their names begin with miw_. The collector has metrics only while Run runs, so that of a
// later App can share the registry. Register it only once: a registry does not detect a duplicate
// until it is scraped.
func (a *App) Collector() prometheus.Collector {
	return &collector{a, sync.OnceValue(func() prometheus.Gatherer {
		return api.HealthHandler(a.svc.Node, a.svc.APIOptions()...).(interface{ Metrics() prometheus.Gatherer }).Metrics()
	})}
}

// collector presents the gatherer of an App as a collector.
type collector struct {
	app      *App
	gatherer func() prometheus.Gatherer // depends on the declarations
}

// Describe sends nothing, because the set of metrics is not known in advance.
func (*collector) Describe(chan<- *prometheus.Desc) {}

func (c *collector) Collect(out chan<- prometheus.Metric) {
	if !syncutil.IsClosed(c.app.listening) || syncutil.IsClosed(c.app.returned) {
		return
	}
	families, err := c.gatherer().Gather()
	if err != nil { // passing it on would fail the scrape of the program's own metrics
		c.app.svc.Log.Warn("cannot gather some metrics", slog.Any("error", err))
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
