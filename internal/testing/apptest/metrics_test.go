package apptest

// These tests run in a bubble.

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwprom"
	"github.com/miwnode/miwnode/miwtest"
)

func TestApp_CollectorHasTheSeriesOfTheProbeHandler(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		own, labelled := prometheus.NewPedanticRegistry(), prometheus.NewRegistry()
		labelled.MustRegister(collectors.NewGoCollector())
		scrape := func(r *prometheus.Registry) string {
			return serve(promhttp.HandlerFor(r, promhttp.HandlerOpts{}), "GET", "/", "", "").Body.String()
		}
		apps := make(chan *miwnode.App, 1)
		deploy(c, func(_ int, app *miwnode.App) {
			own.MustRegister(miwprom.Collector(app))
			prometheus.WrapRegistererWith(prometheus.Labels{"service": "shop"}, labelled).MustRegister(miwprom.Collector(app))
			if got := scrape(own); got != "" {
				t.Errorf("before Run: %s", got)
			}
			app.Schedule("report", "@every 1s", func(context.Context, miwnode.ScheduleRun) error { return nil })
			app.Worker("indexer", holdWorker)
			apps <- app
		})
		values := regexp.MustCompile(`(?m)^([^#].*) \S+$`)
		for start := range 2 { // the second App shares the registries with the first
			if start > 0 {
				c.Restart(0)
			}
			app := <-apps
			time.Sleep(10500 * time.Millisecond)
			got, want := scrape(own), serve(app.ProbeHandler(), "GET", "/metrics", "", "").Body.String()
			if values.ReplaceAllString(got, "$1") != values.ReplaceAllString(want, "$1") || !strings.Contains(got, `"report"`) {
				t.Errorf("got\n%s\nwant\n%s", got, want)
			}
			if got := scrape(labelled); !strings.Contains(got, `miw_raft_timeout_seconds{service="shop"} 0.5`) || !strings.Contains(got, "go_goroutines") {
				t.Errorf("with a label: %s", got)
			}
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}
