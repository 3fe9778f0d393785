package deploy

import (
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"
)

// monitoring returns the job that a release's PodMonitor creates, and its rules as a file for Prometheus.
func monitoring(t *testing.T, release string) (job, rules string) {
	t.Helper()
	o := render(t, release, "{podMonitor: {enabled: true, labels: {team: a}}, prometheusRule: {enabled: true, labels: {team: b}}}")
	var monitor struct {
		Metadata metav1.ObjectMeta
		Spec     struct {
			Selector            metav1.LabelSelector
			PodMetricsEndpoints []struct {
				Port        string
				Relabelings []struct{ TargetLabel, Replacement string }
			}
		}
	}
	var rule struct {
		Metadata metav1.ObjectMeta
		Spec     any
	}
	for kind, into := range map[string]any{"PodMonitor": &monitor, "PrometheusRule": &rule} {
		if err := yaml.Unmarshal([]byte(o.others[kind]), into); err != nil || o.others[kind] == "" {
			t.Fatalf("no %s in %q: %v", kind, o.others, err)
		}
	}
	if monitor.Metadata.Labels["team"] != "a" || rule.Metadata.Labels["team"] != "b" {
		t.Errorf("the labels are %v and %v", monitor.Metadata.Labels, rule.Metadata.Labels)
	}
	endpoint := monitor.Spec.PodMetricsEndpoints[0]
	selectsPods := maps.Equal(monitor.Spec.Selector.MatchLabels, o.Service.Spec.Selector)
	if !selectsPods || endpoint.Port != "health" || endpoint.Relabelings[0].TargetLabel != "job" {
		t.Fatalf("the PodMonitor does not scrape the release as one job:\n%s", o.others["PodMonitor"])
	}
	return endpoint.Relabelings[0].Replacement, toYAML(t, rule.Spec)
}

// A chart can read only its own files, and Helm warns about a symbolic link at every use.
func TestChart_AlertsAreCurrent(t *testing.T) {
	if read(t, chart+"/files/alerts.yaml") != read(t, "monitoring/alerts.yaml") {
		t.Errorf("run in deploy/: cp monitoring/alerts.yaml %s/files/", chart)
	}
}

func TestChart_AlertsHaveNamespace(t *testing.T) {
	t.Parallel()
	_, rules := monitoring(t, "shop")
	if alerts, labels := strings.Count(rules, " alert: "), strings.Count(rules, " namespace: prod\n"); alerts == 0 || labels != alerts {
		t.Errorf("%d rules have the label namespace, want the %d alerts", labels, alerts)
	}
}

// TestChart_Alerts loads the rules of two releases into one Prometheus.
func TestChart_Alerts(t *testing.T) {
	t.Parallel()
	shop, shopRules := monitoring(t, "shop")
	mail, mailRules := monitoring(t, "mail")
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("promtool is not installed")
	}
	dir := t.TempDir()
	write(t, filepath.Join(dir, "mail.yaml"), mailRules)
	run(t, nil, "promtool", "check", "rules", "--lint=all", "--lint-fatal", write(t, filepath.Join(dir, "shop.yaml"), shopRules))

	for files, down := range map[string][]string{"shop.yaml": {shop}, "shop.yaml, mail.yaml": {shop, mail}} {
		var series, alerts []string
		for _, job := range []string{shop, mail, "miwnode-other"} {
			series = append(series, fmt.Sprintf(`{series: 'up{job="%s", instance="a"}', values: 0x10}`, job))
		}
		for _, job := range down {
			alerts = append(alerts, fmt.Sprintf(`{labels: '{job="%s", namespace="prod"}', value: 1}`, job))
		}
		run(t, nil, "promtool", "test", "rules", write(t, filepath.Join(dir, "test.yaml"), fmt.Sprintf(`
rule_files: [%s]
tests:
  - input_series: [%s]
    interval: 1m
    promql_expr_test:
      - {expr: 'count by (job, namespace) (ALERTS{alertstate="firing"})', eval_time: 9m, exp_samples: [%s]}`,
			files, strings.Join(series, ", "), strings.Join(alerts, ", "))))
	}
}
