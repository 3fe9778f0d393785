package attention

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// ReportInterval is how often a node repeats its report while it has findings.
	ReportInterval = 2 * time.Second
	// MaxReported limits the findings in one report.
	MaxReported = 500

	reportTTL = 3 * ReportInterval
)

// Peers holds what other nodes have reported. Times are on the monotonic clock. The zero value is
// ready, and safe for concurrent use.
type Peers struct {
	mu      sync.Mutex
	reports map[string]report // by node ID
}

type report struct {
	at       time.Duration
	findings []Finding
}

// Put replaces the report of a node.
func (p *Peers) Put(node string, now time.Duration, findings []Finding) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.reports == nil {
		p.reports = map[string]report{}
	}
	p.reports[node] = report{now, findings}
}

// Findings drops the reports that have expired, and returns the findings of the others.
func (p *Peers) Findings(now time.Duration) (all []Finding) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.reports, func(_ string, r report) bool { return now-r.at > reportTTL })
	for _, node := range slices.Sorted(maps.Keys(p.reports)) {
		all = append(all, p.reports[node].findings...)
	}
	return all
}

// ToReport returns those of its own findings that the node self must report. Replicas declare the
// same work and so find the same problems; the node with the lowest ID reports for all.
func (p *Peers) ToReport(self string, own []Finding) []Finding {
	own = slices.SortedFunc(slices.Values(own), compare)
	own = own[:min(len(own), MaxReported)]
	p.mu.Lock()
	defer p.mu.Unlock()
	covered := map[subject]bool{}
	for node, r := range p.reports {
		for _, f := range r.findings {
			covered[f.subject()] = covered[f.subject()] || node < self
		}
	}
	return slices.DeleteFunc(own, func(f Finding) bool { return covered[f.subject()] })
}

// delayOutdated delays the reports of unowned work whose key is held. A report that predates the
// grant expires meanwhile, and one about a holder that does not start is repeated.
func (f Facts) delayOutdated(reported []Finding) []Finding {
	reported = slices.Clone(reported)
	for i, found := range reported {
		if found.Kind == Unowned && len(f.Wanted(found.Key)) == 0 {
			reported[i].After = Grace
		}
	}
	return reported
}

func compare(a, b Finding) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Key, b.Key)) }
