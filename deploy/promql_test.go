package deploy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// metricSet maps each metric name to its label names, and those to their values.
type metricSet map[string]map[string][]string

var (
	matcher  = regexp.MustCompile(`(\w+)\s*(?:=|!=|=~|!~)\s*"([^"]*)"`)
	grouping = regexp.MustCompile(`\b(?:by|without|on|ignoring)\s*\(([^)]*)\)`)
	// A name, followed by its matchers or, if it is a function, by a parenthesis.
	selector = regexp.MustCompile(`\b([a-zA-Z_][\w:]*)\s*(\(|\{[^}]*\})?`)

	keywords     = []string{"and", "or", "unless", "offset", "bool"}
	targetLabels = []string{"job", "instance"} // added by Prometheus
)

// parseMetrics reads the text format. The result includes "up", which Prometheus adds.
func parseMetrics(text string) metricSet {
	set := metricSet{"up": {}}
	for _, m := range regexp.MustCompile(`(?m)^(\w+)(\{.*\})? `).FindAllStringSubmatch(text, -1) {
		if set[m[1]] == nil {
			set[m[1]] = map[string][]string{}
		}
		for _, l := range matcher.FindAllStringSubmatch(m[2], -1) {
			set[m[1]][l[1]] = append(set[m[1]][l[1]], l[2])
		}
	}
	return set
}

func groupingLabels(expr string) (labels []string) {
	for _, m := range grouping.FindAllStringSubmatch(expr, -1) {
		labels = append(labels, strings.Fields(strings.ReplaceAll(m[1], ",", " "))...)
	}
	return labels
}

// check reports the metrics, labels and label values of a PromQL expression that are not in the
// set, and the given labels if none of its metrics has them. The syntax is left to promtool.
func (set metricSet) check(expr string, labels ...string) (problems []string) {
	known := slices.Clone(targetLabels)
	for _, m := range selector.FindAllStringSubmatch(grouping.ReplaceAllString(expr, ""), -1) {
		name, rest := m[1], m[2]
		if rest == "(" || slices.Contains(keywords, name) {
			continue
		}
		exported, ok := set[name]
		if !ok {
			problems = append(problems, "no metric "+name)
		}
		for label := range exported {
			known = append(known, label)
		}
		for _, l := range matcher.FindAllStringSubmatch(rest, -1) {
			for value := range strings.SplitSeq(l[2], "|") {
				if !slices.Contains(targetLabels, l[1]) && !slices.Contains(exported[l[1]], value) {
					problems = append(problems, fmt.Sprintf("no series %s{%s=%q}", name, l[1], value))
				}
			}
		}
	}
	for _, label := range slices.Concat(labels, groupingLabels(expr)) {
		if !slices.Contains(known, label) {
			problems = append(problems, "no label "+label)
		}
	}
	return problems
}

func TestMetricCheckFindsMistakes(t *testing.T) {
	set := parseMetrics("# HELP miw_b None.\nmiw_a{state=\"x\"} 1\nmiw_a{state=\"y\"} 0\n")
	for expr, want := range map[string]string{
		`sum by (job, state) (rate(miw_a{state=~"x|y", job="j"}[5m] offset 1h)) and on (job) up`: "",

		`miw_a or rate(miw_b[5m])`: "no metric miw_b",
		`miw_a{status="x"}`:        `no series miw_a{status="x"}`,
		`miw_a{state=~"x|z"}`:      `no series miw_a{state="z"}`,
		`max by (group) (miw_a)`:   "no label group",
		`up`:                       "no label state",
	} {
		if got := strings.Join(set.check(expr, "state"), "; "); got != want {
			t.Errorf("%s: got %q, want %q", expr, got, want)
		}
	}
}
