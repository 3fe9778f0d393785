package deploy

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// createChart runs helm create shop in a directory, and returns the chart's path.
func createChart(t *testing.T, dir string) string {
	t.Helper()
	run(t, []string{"KUBECONFIG=/dev/null"}, helmBinary(t), "create", dir+"/shop")
	return dir + "/shop"
}

// addMiwnode makes the changes of "Your own chart" in docs/kubernetes.md.
func addMiwnode(t *testing.T, dir, kind string) {
	t.Helper()
	blocks := regexp.MustCompile("(?ms)^```\\w+\n(.*?)^```$").FindAllStringSubmatch(section(t, "kubernetes.md", "Your own chart"), -1)
	if len(blocks) != 5 {
		t.Fatalf("found %d blocks, want 5", len(blocks))
	}
	keys, objects, common, ofKind := blocks[0][1], blocks[1][1], blocks[2][1], map[string]string{"deployment": blocks[3][1], "statefulset": blocks[4][1]}

	all := map[string]any{}
	for _, text := range []string{read(t, dir+"/values.yaml"), keys} {
		var some map[string]any
		if err := yaml.UnmarshalStrict([]byte(text), &some); err != nil {
			t.Fatal(err)
		}
		maps.Copy(all, some)
	}
	write(t, dir+"/values.yaml", toYAML(t, all))
	write(t, dir+"/templates/miwnode.yaml", objects)
	workload := dir + "/templates/deployment.yaml"
	write(t, workload, applyDiff(t, applyDiff(t, read(t, workload), common), ofKind[kind]))
}

// applyDiff applies a diff that has no line numbers, and omits most unchanged lines.
func applyDiff(t *testing.T, text, diff string) string {
	t.Helper()
	lines, at := slices.Collect(strings.Lines(text)), 0
	for line := range strings.Lines(diff) {
		op, line := line[0], line[1:]
		if op == '+' {
			lines, at = slices.Insert(lines, at, line), at+1
			continue
		}
		skipped := slices.Index(lines[at:], line)
		if skipped < 0 {
			t.Fatalf("no line %q after line %d of:\n%s", line, at, strings.Join(lines, ""))
		}
		if at += skipped; op == '-' {
			lines = slices.Delete(lines, at, at+1)
		} else {
			at++
		}
	}
	return strings.Join(lines, "")
}

func TestChartOfTheUser(t *testing.T) {
	for _, kind := range []string{"deployment", "statefulset"} {
		t.Run(kind, func(t *testing.T) {
			dir := createChart(t, t.TempDir())
			template := func(files ...string) *objects {
				args := []string{"template", "blue", dir}
				for _, file := range files {
					args = append(args, "--show-only=templates/"+file)
				}
				out, err := helm(t, "", args...)
				if err != nil {
					t.Fatal(err)
				}
				return parseObjects(t, out)
			}
			before := template("deployment.yaml")
			addMiwnode(t, dir, kind)
			o := template("deployment.yaml", "miwnode.yaml")

			for _, selector := range []map[string]string{o.Service.Spec.Selector, o.Budget.Spec.Selector.MatchLabels} {
				if !maps.Equal(selector, map[string]string{"miwnode": o.pod().Labels["miwnode"]}) || before.pod().Labels["miwnode"] != "" {
					t.Errorf("%v must select the new pods, and not the old", selector)
				}
			}
			if got, want := cmp.Or(o.StatefulSet.Spec.Selector, o.Deployment.Spec.Selector), before.Deployment.Spec.Selector; !maps.Equal(got.MatchLabels, want.MatchLabels) {
				t.Errorf("the selector has changed from %v to %v", want, got)
			}
			env := o.env()
			if spec := o.Service.Spec; spec.ClusterIP != corev1.ClusterIPNone || !spec.PublishNotReadyAddresses || env["MIW_JOIN"] != o.Service.Name {
				t.Error("MIW_JOIN must name a headless service that publishes pods before they are ready")
			}
			if persistent := o.StatefulSet.Name != ""; persistent != (kind == "statefulset") || persistent == (env["MIW_EPHEMERAL"] == "true") {
				t.Errorf("a StatefulSet: %v, with the variables %v", persistent, env)
			}
			for path, probe := range map[string]*corev1.Probe{"/servingz": o.container().ReadinessProbe, "/healthz": o.container().LivenessProbe} {
				if probe.HTTPGet.Path != path || ":"+probe.HTTPGet.Port.String() != env["MIW_HEALTH_ADDR"] {
					t.Errorf("probe %v, want %s on the health port", probe.HTTPGet, path)
				}
			}
			var environ []string
			for name, value := range env {
				environ = append(environ, name+"="+value)
			}
			checkConfig(t, environ, []string{"start"})
		})
	}
}
