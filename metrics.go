package miwnode

import (
	"sync"

	dto "github.com/prometheus/client_model/go"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node"
)

// Metrics returns the metrics of [App.ProbeHandler], whose names begin with miw_. There are none
// before Run is called or after it has returned. Package miwprom adds them to a Prometheus registry.
func (a *App) Metrics() node.Gatherer {
	return appMetrics{a, sync.OnceValue(func() node.Gatherer {
		return api.Metrics(a.svc.Node, a.svc.APIOptions()...)
	})}
}

type appMetrics struct {
	app      *App
	gatherer func() node.Gatherer // depends on the declarations
}

func (m appMetrics) Gather() ([]*dto.MetricFamily, error) {
	if !syncutil.IsClosed(m.app.listening) || syncutil.IsClosed(m.app.returned) {
		return nil, nil
	}
	return m.gatherer().Gather()
}
