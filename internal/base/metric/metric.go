// Package metric collects Prometheus metrics. It exists because importing the Prometheus client
// registers /debug/vars, which shows a program's command line, with http.DefaultServeMux.
package metric

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	dto "github.com/prometheus/client_model/go"
)

// Desc describes a family of series.
type Desc struct {
	name, help string
	kind       dto.MetricType
	labels     []string
}

// Gauge describes a value that can go up and down.
func Gauge(name, help string, labels ...string) *Desc {
	return &Desc{name, help, dto.MetricType_GAUGE, labels}
}

// Counter describes a value that only grows.
func Counter(name, help string, labels ...string) *Desc {
	return &Desc{name, help, dto.MetricType_COUNTER, labels}
}

// Scrape holds the series that collectors have reported, by the name of their family.
type Scrape map[string]*dto.MetricFamily

// Add reports a series, with one value for each label of d.
func (s Scrape) Add(d *Desc, value float64, labels ...string) {
	m := &dto.Metric{}
	if d.kind == dto.MetricType_COUNTER {
		m.Counter = &dto.Counter{Value: &value}
	} else {
		m.Gauge = &dto.Gauge{Value: &value}
	}
	m.Label = slices.Grow(m.Label, len(d.labels))
	for i := range d.labels {
		m.Label = append(m.Label, &dto.LabelPair{Name: &d.labels[i], Value: new(labels[i])})
	}
	slices.SortFunc(m.Label, func(a, b *dto.LabelPair) int { return strings.Compare(a.GetName(), b.GetName()) })
	s.add(d, m)
}

// AddBool is Add with 1 for true and 0 for false.
func (s Scrape) AddBool(d *Desc, value bool, labels ...string) {
	var number float64
	if value {
		number = 1
	}
	s.Add(d, number, labels...)
}

func (s Scrape) add(d *Desc, series ...*dto.Metric) {
	if s[d.name] == nil {
		s[d.name] = &dto.MetricFamily{Name: new(d.name), Help: new(d.help), Type: new(d.kind)}
	}
	s[d.name].Metric = append(s[d.name].Metric, series...)
}

// families returns the families sorted by name, and their series sorted by labels.
func (s Scrape) families() []*dto.MetricFamily {
	for _, f := range s {
		slices.SortFunc(f.Metric, func(a, b *dto.Metric) int { return slices.CompareFunc(a.Label, b.Label, compareLabels) })
	}
	return slices.SortedFunc(maps.Values(s), func(a, b *dto.MetricFamily) int { return strings.Compare(a.GetName(), b.GetName()) })
}

func compareLabels(a, b *dto.LabelPair) int {
	return cmp.Or(strings.Compare(a.GetName(), b.GetName()), strings.Compare(a.GetValue(), b.GetValue()))
}

// Gatherer has the method of the Prometheus client's interface of that name.
type Gatherer interface {
	Gather() ([]*dto.MetricFamily, error)
}

// Func is a Gatherer of the series that the function reports.
type Func func(Scrape)

// Gather never fails.
func (f Func) Gather() ([]*dto.MetricFamily, error) { return Gatherers{f}.Gather() }

// Gatherers merges the metrics of its elements.
type Gatherers []Gatherer

// Gather returns all that it could gather, even with an error.
func (all Gatherers) Gather() ([]*dto.MetricFamily, error) {
	s := Scrape{}
	err := s.gather(all)
	return s.families(), err
}

// gather adds the series of g. It bypasses the Gather methods of this package, each of which would
// sort them.
func (s Scrape) gather(g Gatherer) (err error) {
	var families []*dto.MetricFamily
	switch g := g.(type) {
	case *Registry:
		return s.gather(g.registered())
	case Gatherers:
		for _, each := range g {
			err = errors.Join(err, s.gather(each))
		}
	case Func:
		own := Scrape{}
		g(own)
		families = slices.Collect(maps.Values(own))
	default:
		families, err = g.Gather()
	}
	for _, f := range families {
		if first := s[f.GetName()]; first != nil && first.GetType() != f.GetType() {
			err = errors.Join(err, fmt.Errorf("metric %s is both a %v and a %v", f.GetName(), first.GetType(), f.GetType()))
			continue
		}
		s.add(&Desc{name: f.GetName(), help: f.GetHelp(), kind: f.GetType()}, f.Metric...)
	}
	return err
}

// Registry is a Gatherer to which others can be added at any time. The zero value is empty.
type Registry struct {
	mu  sync.Mutex
	all Gatherers
}

// Register adds g to r unless r has a gatherer of that type. It returns the one that r then has.
func Register[G Gatherer](r *Registry, g G) G {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, other := range r.all {
		if existing, ok := other.(G); ok {
			return existing
		}
	}
	r.all = append(r.all, g)
	return g
}

// Gather merges the metrics of the registered gatherers.
func (r *Registry) Gather() ([]*dto.MetricFamily, error) { return r.registered().Gather() }

func (r *Registry) registered() Gatherers {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.all
}
