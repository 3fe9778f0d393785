package deploy

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

const runbook = "../docs/monitoring.md"

type rule struct {
	Record      string            `json:"record,omitempty"`
	Alert       string            `json:"alert,omitempty"`
	Expr        string            `json:"expr"`
	Labels      map[string]string `json:"labels,omitempty"`
	Annotations map[string]string `json:"annotations,omitempty"`
}

func readYAML(t *testing.T, path string, into any) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(read(t, path)), into); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}

func readRules(t *testing.T) (alerts, records []rule) {
	var file struct{ Groups []struct{ Rules []rule } }
	readYAML(t, "monitoring/alerts.yaml", &file)
	for _, g := range file.Groups {
		for _, r := range g.Rules {
			if r.Alert != "" {
				alerts = append(alerts, r)
			} else {
				records = append(records, r)
			}
		}
	}
	if len(alerts) == 0 {
		t.Fatal("there are no alerts")
	}
	return alerts, records
}

// dashboardQuery is a query with its variables replaced, and the labels that its results must have.
type dashboardQuery struct {
	expr   string
	labels []string
}

func readDashboard(t *testing.T) (queries []dashboardQuery) {
	var dashboard struct {
		Templating struct {
			List []struct{ Type, Query string }
		}
		Panels []struct {
			Type, Title string
			Targets     []struct{ Expr, LegendFormat string }
		}
	}
	if err := json.Unmarshal([]byte(read(t, "monitoring/grafana.json")), &dashboard); err != nil {
		t.Fatal(err)
	}
	variables := strings.NewReplacer("$job", "a", "$instance", ".*", "$__rate_interval", "1m")
	add := func(expr string, labels ...string) {
		if expr = variables.Replace(expr); strings.Contains(expr, "$") {
			t.Errorf("%s has an unknown variable", expr)
		}
		queries = append(queries, dashboardQuery{expr, labels})
	}
	for _, v := range dashboard.Templating.List {
		if m := regexp.MustCompile(`^label_values\((.+), (\w+)\)$`).FindStringSubmatch(v.Query); m != nil {
			add(m[1], m[2])
		} else if v.Type != "datasource" {
			t.Errorf("cannot check the variable %q", v.Query)
		}
	}
	for _, p := range dashboard.Panels {
		if p.Type != "row" && len(p.Targets) == 0 {
			t.Errorf("panel %q has no query", p.Title)
		}
		for _, target := range p.Targets {
			add(target.Expr, submatches(`\{\{(\w+)\}\}`, target.LegendFormat)...)
		}
	}
	return queries
}

// submatches returns the first group of each match.
func submatches(pattern, text string) (all []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

func TestPromtool(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("promtool is not installed")
	}
	run(t, nil, "promtool", "check", "rules", "--lint=all", "--lint-fatal", "monitoring/alerts.yaml")
	run(t, nil, "promtool", "test", "rules", "monitoring/alerts_test.yaml")

	// promtool wants the files that a configuration names to exist.
	dir := t.TempDir()
	write(t, filepath.Join(dir, "alerts.yaml"), read(t, "monitoring/alerts.yaml"))
	write(t, filepath.Join(dir, "read-token"), "0123456789abcdef")
	config := strings.ReplaceAll(read(t, "monitoring/prometheus.yaml"), "/etc/prometheus/miwnode", dir)
	run(t, nil, "promtool", "check", "config", write(t, filepath.Join(dir, "prometheus.yaml"), config))

	// It parses the dashboard's queries in the form of recording rules.
	var rules []rule
	for i, q := range readDashboard(t) {
		rules = append(rules, rule{Record: fmt.Sprint("query", i), Expr: q.expr})
	}
	file, err := yaml.Marshal(map[string]any{"groups": []any{map[string]any{"name": "dashboard", "rules": rules}}})
	if err != nil {
		t.Fatal(err)
	}
	run(t, nil, "promtool", "check", "rules", write(t, filepath.Join(dir, "dashboard.yaml"), string(file)))
}

// Each alert needs a promtool test in which it fires at one time and is silent at another.
func TestAlertsAreTested(t *testing.T) {
	var file struct {
		Tests []struct {
			Checks []struct {
				Expr    string
				Samples []struct{ Labels string } `json:"exp_samples"`
			} `json:"promql_expr_test"`
		}
	}
	readYAML(t, "monitoring/alerts_test.yaml", &file)
	alerts, _ := readRules(t)
	for _, a := range alerts {
		tested := false
		for _, test := range file.Tests {
			fires := map[bool]bool{}
			for _, c := range test.Checks {
				if strings.Contains(c.Expr, `ALERTS{alertstate="firing"}`) {
					fires[strings.Contains(fmt.Sprint(c.Samples), `alertname="`+a.Alert+`"`)] = true
				}
			}
			tested = tested || fires[true] && fires[false]
		}
		if !tested {
			t.Errorf("alerts_test.yaml has no test in which %s both fires and is silent", a.Alert)
		}
	}
}

func TestAlertsHaveRunbookEntries(t *testing.T) {
	page := read(t, runbook)
	alerts, _ := readRules(t)
	var names []string
	for _, a := range alerts {
		names = append(names, a.Alert)
		if url := a.Annotations["runbook_url"]; !strings.HasSuffix(url, "/docs/monitoring.md#"+strings.ToLower(a.Alert)) {
			t.Errorf("%s links to %q instead of its runbook entry", a.Alert, url)
		}
		if severity := a.Labels["severity"]; !strings.Contains(page, "### "+a.Alert+"\n\n**"+severity+"**") {
			t.Errorf("%s has no entry for %s with the severity %q", runbook, a.Alert, severity)
		}
	}
	if entries := submatches(`(?m)^### (.+)$`, page); !slices.Equal(entries, names) {
		t.Errorf("%s has the entries\n%v\nthe alerts are\n%v", runbook, entries, names)
	}
}

func TestRunbookCommandsExist(t *testing.T) {
	t.Parallel()
	commands := submatches("`miwnode\\s([^`]+)`", read(t, runbook))
	slices.Sort(commands)
	for _, command := range slices.Compact(commands) {
		// With --help, an unknown flag is an error but an unknown subcommand shows the parent's help.
		help := run(t, nil, slices.Concat([]string{miwnode()}, strings.Fields(command), []string{"--help"})...)
		name := regexp.MustCompile(`^[a-z][a-z-]*( [a-z][a-z-]*)?`).FindString(command)
		if !strings.Contains(help, "miwnode "+name+" ") {
			t.Errorf("there is no command miwnode %s", name)
		}
	}
}

func TestMonitoringUsesExportedMetrics(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	// A single node never holds a workload by itself.
	run(t, nil, miwnode(), "pause", "shards/a", "--by", "crash-hold", "--data-dir", filepath.Join(n.dir, "data"))
	n.awaitText("/metrics", "\nmiw_workload_held{")
	exported := parseMetrics(n.awaitText("/metrics", "\nmiw_ready 1\n"))
	check := func(expr string, labels ...string) {
		t.Helper()
		for _, problem := range exported.check(expr, labels...) {
			t.Errorf("%s, in:\n%s", problem, expr)
		}
	}
	alerts, records := readRules(t)
	for _, r := range records {
		check(r.Expr)
		exported[r.Record] = map[string][]string{}
		for _, label := range groupingLabels(r.Expr) {
			exported[r.Record][label] = nil
			for _, source := range submatches(`(miw_\w+)`, r.Expr) {
				exported[r.Record][label] = append(exported[r.Record][label], exported[source][label]...)
			}
		}
	}
	for _, kind := range exported["miw_attention"]["kind"] {
		series := `miw_attention:max{kind="` + kind + `"}`
		if kind == "held" {
			series = "miw_workload_held:max" // it also names the workload
		}
		if !slices.ContainsFunc(alerts, func(a rule) bool { return strings.Contains(a.Expr, series) }) {
			t.Errorf("no alert fires for %s work", kind)
		}
	}
	for _, a := range alerts {
		check(a.Expr, submatches(`\$labels\.(\w+)`, fmt.Sprint(a.Annotations))...)
	}
	for _, q := range readDashboard(t) {
		check(q.expr, q.labels...)
	}
	for _, name := range submatches(`(miw_\w+)`, read(t, runbook)) {
		check(name)
	}
}
