package schedule

import (
	"cmp"
	"strconv"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/interruption"
)

// A replica publishes some options as labels of the schedule's workload, so that every node can
// describe the schedule. They decide nothing about a run. The keys are stored: do not rename them.
const (
	labelMaxConcurrent = "max_concurrent"
	labelJitter        = "jitter"
	labelRetryLost     = "retry_lost"
)

// labels returns the labels of the workload.
func (d *Definition) labels() map[string]string {
	labels := map[string]string{}
	if d.MaxConcurrent > 0 {
		labels[labelMaxConcurrent] = strconv.Itoa(d.MaxConcurrent)
		if d.Jitter > 0 {
			labels[labelJitter] = d.Jitter.String()
		}
	}
	if d.RetryLost > 0 {
		labels[labelRetryLost] = strconv.Itoa(d.RetryLost)
	}
	if d.AtMostOnce {
		labels[interruption.AtMostOnceLabel] = "true"
	}
	return labels
}

// options returns the options in the labels of the schedule: those of its owner, or else the newest.
// A value that cannot be read counts as absent. v is the View that s describes.
func (s Status) options(v *fsm.View) Definition {
	d := Definition{Name: s.Name}
	if !s.Declared {
		return d
	}
	g, _ := v.Group(fsm.SchedulesGroup)
	spec, _ := g.Wanted(s.Name)
	if s.Owner != nil {
		spec = cmp.Or(declaredBy(v, g, s.Owner.InstanceID, s.Name), spec)
	}
	for _, l := range spec.Labels {
		switch l.Key {
		case labelMaxConcurrent:
			d.MaxConcurrent, _ = strconv.Atoi(l.Value)
		case labelJitter:
			d.Jitter, _ = time.ParseDuration(l.Value)
		case labelRetryLost:
			d.RetryLost, _ = strconv.Atoi(l.Value)
		case interruption.AtMostOnceLabel:
			d.AtMostOnce = true
		}
	}
	return d
}

// declaredBy returns the workload as an instance declares it, or nil.
func declaredBy(v *fsm.View, g *fsm.Group, instanceID, name string) (spec *fsm.Spec) {
	if m, ok := g.Member(instanceID); ok {
		if catalog, ok := v.Catalog(m.CatalogHash); ok {
			spec, _ = catalog.Find(name)
		}
	}
	return spec
}
