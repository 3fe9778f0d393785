package deploy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

// parentChart creates a chart with a copy of ours under each alias.
func parentChart(t *testing.T, name string, aliases ...string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(filepath.Join(dir, "charts/miwnode"), os.DirFS(chart)); err != nil {
		t.Fatal(err)
	}
	text := fmt.Sprintf("apiVersion: v2\nname: %s\nversion: 1.0.0\ndependencies:\n", name)
	for _, alias := range aliases {
		text += fmt.Sprintf("  - {name: miwnode, version: '*', alias: %s}\n", alias)
	}
	write(t, filepath.Join(dir, "Chart.yaml"), text)
	return dir
}

// installed returns the objects that the release shop has after an installation.
func installed(t *testing.T, dir, values string) (live []unstructured.Unstructured) {
	t.Helper()
	out, err := helm(t, values, "template", "shop", dir)
	if err != nil {
		t.Fatal(err)
	}
	for document := range strings.SplitSeq(out, "\n---\n") {
		var o unstructured.Unstructured
		if err := yaml.Unmarshal([]byte(document), &o); err != nil {
			t.Fatal(err)
		}
		if err := unstructured.SetNestedField(o.Object, "shop", "metadata", "annotations", "meta.helm.sh/release-name"); err != nil {
			t.Fatal(err)
		}
		live = append(live, o)
	}
	return live
}

// renderUpgrade renders an upgrade of the release shop against an API server that lists the given objects.
func renderUpgrade(t *testing.T, live []unstructured.Unstructured, dir, values string) error {
	t.Helper()
	answers := map[string]any{
		"/version": map[string]string{"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
		"/api":     metav1.APIVersions{Versions: []string{"v1"}},
	}
	var groups metav1.APIGroupList
	for prefix, kinds := range map[string][]string{"/api/v1": {"Service"}, "/apis/apps/v1": {"StatefulSet", "Deployment"}, "/apis/policy/v1": {"PodDisruptionBudget"}} {
		resources := metav1.APIResourceList{GroupVersion: strings.SplitN(prefix, "/", 3)[2]}
		for _, kind := range kinds {
			name := strings.ToLower(kind) + "s"
			resources.APIResources = append(resources.APIResources, metav1.APIResource{Name: name, Kind: kind, Namespaced: true})
			items := slices.DeleteFunc(slices.Clone(live), func(o unstructured.Unstructured) bool { return o.GetKind() != kind })
			answers[prefix+"/namespaces/prod/"+name] = &unstructured.UnstructuredList{Object: map[string]any{"apiVersion": "v1", "kind": "List"}, Items: items}
		}
		answers[prefix] = resources
		if version := resources.GroupVersion; version != "v1" {
			groups.Groups = append(groups.Groups, metav1.APIGroup{Name: path.Dir(version), Versions: []metav1.GroupVersionForDiscovery{{GroupVersion: version, Version: "v1"}}})
		}
	}
	answers["/apis"] = groups
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if answers[r.URL.Path] == nil {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(answers[r.URL.Path])
	}))
	defer server.Close()
	_, err := helm(t, values, "template", "shop", dir, "--is-upgrade", "--dry-run=server", "--disable-openapi-validation", "--kube-apiserver="+server.URL)
	return err
}

// checkRefusal checks that err contains want, or is nil if want is empty.
func checkRefusal(t *testing.T, name string, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("%s: got %v, want the refusal %q", name, err, want)
	}
}

func TestChart_Aliases(t *testing.T) {
	t.Parallel()
	const refused = "a second cluster"
	for _, c := range []struct{ from, to, values, want string }{
		{"miwnode", "miwnode", "", ""},
		{"miwnode", "web", "", refused},
		{"web", "miwnode", "", refused},
		{"miwnode", "web", "web: {fullnameOverride: shop-miwnode}", ""},
		{"web", "web", "web: {fullnameOverride: other}", refused},
		{"web", "web", "web: {persistence: {enabled: false}}", refused},
		{"web", "web mail", "", ""},
		{"web mail", "web mail", "", ""},
		{"web mail", "web", "", ""},
		{"web mail", "web post", "", refused},
	} {
		live := installed(t, parentChart(t, "shop", strings.Fields(c.from)...), "")
		to := parentChart(t, "shop", strings.Fields(c.to)...)
		checkRefusal(t, fmt.Sprint(c), renderUpgrade(t, live, to, c.values), c.want)
		for _, o := range live {
			unstructured.RemoveNestedField(o.Object, "metadata", "annotations", "miwnode/chart-path")
		}
		checkRefusal(t, fmt.Sprint(c, " from 0.6.0"), renderUpgrade(t, live, to, c.values), c.want)
	}
}

func TestChart_CopiesAtDifferentDepths(t *testing.T) {
	t.Parallel()
	dir := parentChart(t, "shop", "web")
	live := installed(t, dir, "")
	if err := os.CopyFS(filepath.Join(dir, "charts/post"), os.DirFS(parentChart(t, "post", "mail"))); err != nil {
		t.Fatal(err)
	}
	checkRefusal(t, "adding a nested copy", renderUpgrade(t, live, dir, ""), "")
}

func TestChart_IgnoresTheParentsWorkloads(t *testing.T) {
	t.Parallel()
	own := t.TempDir()
	if err := os.CopyFS(filepath.Join(own, "templates"), os.DirFS("kubernetes")); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{"recovery.yaml", "rollout.sh"} {
		if err := os.Remove(filepath.Join(own, "templates", file)); err != nil {
			t.Fatal(err)
		}
	}
	write(t, filepath.Join(own, "Chart.yaml"), "{apiVersion: v2, name: shop, version: 1.0.0}")
	live := installed(t, own, "")
	for _, o := range live {
		o.SetLabels(map[string]string{"helm.sh/chart": "shop-1.0.0"})
	}
	checkRefusal(t, "adding the subchart", renderUpgrade(t, live, parentChart(t, "shop", "web"), ""), "")
}

func TestChart_ParentsName(t *testing.T) {
	t.Parallel()
	const refused, named, allowed = "set another fullnameOverride", "web: {fullnameOverride: shop}", "web: {fullnameOverride: shop, allowParentName: true}"
	dir := parentChart(t, "shop", "web")
	_, err := helm(t, named, "template", "shop", dir)
	checkRefusal(t, "an installation", err, refused)
	_, err = helm(t, "", "template", "shop", parentChart(t, "shop", "shop"))
	checkRefusal(t, "an installation under an alias", err, refused)
	checkRefusal(t, "an upgrade that adds the subchart", renderUpgrade(t, nil, dir, named), refused)
	checkRefusal(t, "an upgrade of the subchart", renderUpgrade(t, installed(t, dir, allowed), dir, named), "")
	_, err = helm(t, named, "template", "shop", dir, "--is-upgrade")
	checkRefusal(t, "an upgrade without a cluster", err, "")
}

// With --reuse-values, an upgrade from 0.6.0 has none of the later defaults.
func TestChart_WithoutLaterValues(t *testing.T) {
	bothModes(t, func(t *testing.T, _, mode string) {
		values := mode
		for _, name := range strings.Fields("allowParentName commonLabels commonAnnotations global ports extraContainers extraObjects detectOpenShift") {
			values += name + ": null\n"
		}
		if got, want := toYAML(t, render(t, "shop", values)), toYAML(t, render(t, "shop", mode)); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
	})
}
