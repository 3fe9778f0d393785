package miwprom_test

import (
	"log"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwprom"
)

func ExampleCollector() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	registry := prometheus.NewRegistry() // also has the service's own metrics
	registry.MustRegister(miwprom.Collector(app))
	go func() { log.Fatal(http.ListenAndServe(":9090", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))) }()
	app.Main()
}
