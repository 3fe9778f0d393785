package deploy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	batchv1 "k8s.io/api/batch/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/yaml"
)

const chart = "helm/miwnode"

// go tool would ignore GOFLAGS, and so share no compiled packages with the other builds.
var buildHelm = sync.OnceValue(func() error {
	args := []string{"-modfile=helm/tools.mod", "-ldflags=-s", "-o", buildDir}
	// Optimization would add a quarter to the build. The standard library is compiled already.
	for _, host := range []string{"github.com", "google.golang.org", "helm.sh", "k8s.io", "sigs.k8s.io"} {
		args = append(args, "-gcflags="+host+"/...=-N -l -dwarf=false")
	}
	return buildStatic(".", append(args, "helm.sh/helm/v4/cmd/helm")...)
})

// helmBinary returns the path of a static helm.
func helmBinary(t *testing.T) string {
	t.Helper()
	if err := buildHelm(); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(buildDir, "helm")
}

// helm runs a command of Helm that needs no cluster, with values in YAML.
func helm(t *testing.T, values string, args ...string) (string, error) {
	t.Helper()
	file := write(t, filepath.Join(t.TempDir(), "values.yaml"), values)
	return try([]string{"KUBECONFIG=/dev/null", "KUBECACHEDIR=" + filepath.Dir(file)}, slices.Concat([]string{helmBinary(t)}, args, []string{"--namespace=prod", "--values=" + file})...)
}

func render(t *testing.T, release, values string, flags ...string) *objects {
	t.Helper()
	out, err := helm(t, values, append([]string{"template", release, chart}, flags...)...)
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(out, " \n") { // it would become part of a multi-line value
		t.Errorf("a line ends with a space:\n%s", out)
	}
	return parseObjects(t, out)
}

func toYAML(t *testing.T, v any) string {
	t.Helper()
	b, err := yaml.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// bothModes runs a test with the value that selects each mode.
func bothModes(t *testing.T, test func(t *testing.T, kind, mode string)) {
	t.Parallel()
	for _, kind := range []string{"statefulset", "deployment"} {
		t.Run(kind, func(t *testing.T) { test(t, kind, fmt.Sprintf("persistence: {enabled: %t}\n", kind == "statefulset")) })
	}
}

func TestChart_Lint(t *testing.T) {
	bothModes(t, func(t *testing.T, _, mode string) {
		for _, values := range []string{"", read(t, "testdata/values.yaml")} {
			if out, err := helm(t, mode+values, "lint", "--strict", chart); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		}
	})
}

// TestChart_MatchesManifests allows only Helm's metadata to differ, and where a variable is set.
func TestChart_MatchesManifests(t *testing.T) {
	bothModes(t, func(t *testing.T, kind, mode string) {
		got, want := render(t, "miwnode", mode), parseObjects(t, read(t, "kubernetes/"+kind+".yaml"))
		gotEnv, wantEnv := got.env(), want.env()
		for _, setting := range values(read(t, "Dockerfile"), "ENV ") {
			name, value, _ := strings.Cut(setting, "=")
			wantEnv[name] = cmp.Or(wantEnv[name], value)
		}
		if delete(gotEnv, "POD_NAMESPACE"); !maps.Equal(gotEnv, wantEnv) {
			t.Errorf("the chart has the variables\n%v\nthe manifest and the image have\n%v", gotEnv, wantEnv)
		}
		got.container().Env, want.container().Env = nil, nil
		got.container().Image, _, _ = strings.Cut(got.container().Image, ":")
		delete(got.pod().Labels, "app.kubernetes.io/instance")
		for _, meta := range []*metav1.ObjectMeta{&got.Service.ObjectMeta, &got.Budget.ObjectMeta, &got.StatefulSet.ObjectMeta, &got.Deployment.ObjectMeta} {
			meta.Namespace, meta.Labels, meta.Annotations = "", nil, nil
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("the chart renders\n%s%v\nthe manifest is\n%s", toYAML(t, got), got.others, toYAML(t, want))
		}
	})
}

func TestChart_ReleasesAreSeparate(t *testing.T) {
	long := strings.Repeat("a", 52)
	bothModes(t, func(t *testing.T, _, mode string) {
		users := map[string]string{}
		for _, release := range []string{"miwnode", "miwnode-miwnode", "shop", "shop-miwnode", "shop.eu", "shopeu", "1shop", "123", "true", long + "1", long + "2"} {
			o := render(t, release, mode)
			o.check(t)
			name := o.Service.Name
			if problems := validation.IsDNS1035Label(name); len(problems) > 0 || len(name) > 52 {
				t.Errorf("release %s has the name %s: %v", release, name, problems)
			}
			for _, identity := range []string{"name " + name, "cluster " + o.env()["MIW_CLUSTER_NAME"], fmt.Sprint("selector ", o.Service.Spec.Selector)} {
				if other, taken := users[identity]; taken {
					t.Errorf("releases %s and %s share the %s", other, release, identity)
				}
				users[identity] = release
			}
		}
	})
}

func TestChart_Replicas(t *testing.T) {
	bothModes(t, func(t *testing.T, kind, mode string) {
		three := render(t, "shop", mode)
		for _, replicas := range []int32{0, 1, 2, 4, 5, 12} {
			values, few := fmt.Sprintln(mode+"replicas:", replicas), replicas == 1 || replicas == 2
			if few && kind == "statefulset" {
				values += fmt.Sprintln("confirmReplicas:", replicas)
			}
			o := render(t, "shop", values)
			if got := *cmp.Or(o.StatefulSet.Spec.Replicas, o.Deployment.Spec.Replicas); got != replicas {
				t.Errorf("got %d replicas, want %d", got, replicas)
			}
			if expect := o.env()["MIW_BOOTSTRAP_EXPECT"]; few && expect != fmt.Sprint(replicas) {
				t.Errorf("%d replicas wait for %s", replicas, expect)
			}
			if !few && !reflect.DeepEqual(o.pod(), three.pod()) {
				t.Errorf("scaling from 3 to %d replaces the pods", replicas)
			}
		}
	})
}

// TestChart_Values checks that the values of testdata/values.yaml reach the pods.
func TestChart_Values(t *testing.T) {
	bothModes(t, func(t *testing.T, _, mode string) {
		values := read(t, "testdata/values.yaml")
		o := render(t, "shop", mode+values)
		var given, pod, container map[string]any
		for into, text := range map[*map[string]any]string{&given: values, &pod: toYAML(t, o.pod().Spec), &container: toYAML(t, o.container())} {
			if err := yaml.Unmarshal([]byte(text), into); err != nil {
				t.Fatal(err)
			}
		}
		check := func(name string, got, want any) {
			t.Helper()
			if want == nil || toYAML(t, got) != toYAML(t, want) {
				t.Errorf("%s is %v, want %v", name, got, want)
			}
		}
		for _, name := range strings.Fields("imagePullSecrets initContainers nodeSelector tolerations priorityClassName topologySpreadConstraints serviceAccountName automountServiceAccountToken terminationGracePeriodSeconds") {
			check(name, pod[name], given[name])
		}
		for _, name := range strings.Fields("command args envFrom resources readinessProbe livenessProbe startupProbe lifecycle") {
			check(name, container[name], given[name])
		}
		spec, c := o.pod().Spec, o.container()
		check("the annotations", o.pod().Annotations, given["podAnnotations"])
		check("the labels", o.pod().Labels, map[string]string{"team": "billing", "app.kubernetes.io/name": "store", "app.kubernetes.io/instance": "shop"})
		check("the image", []string{c.Image, string(c.ImagePullPolicy)}, []string{"example.com:5000/shop:1.10", "Always"})
		check("the added volumes", spec.Volumes[len(spec.Volumes)-1:], given["volumes"])
		check("the added mounts", c.VolumeMounts[2:], given["volumeMounts"])
		check("the Secret", spec.Volumes[len(spec.Volumes)-2].Secret.SecretName, "credentials")
		check("both affinities", spec.Affinity.NodeAffinity != nil && spec.Affinity.PodAntiAffinity != nil, true)
		check("no fixed user", spec.SecurityContext.RunAsUser == nil && *spec.SecurityContext.RunAsNonRoot, true)
		check("a read-only root", c.SecurityContext.ReadOnlyRootFilesystem, false)
		check("minReadySeconds", o.StatefulSet.Spec.MinReadySeconds+o.Deployment.Spec.MinReadySeconds, 0)
		env := o.env()
		check("the number of variables", len(c.Env), len(env))
		for name, want := range map[string]string{
			"MIW_SECRET_FILE": "/etc/miwnode/cluster.key", "MIW_API": ":7480", "MIW_JOIN": "store",
			"MIW_SERVICE_URL": "http://10.1.2.3:8080", "MIW_SINGLETON": "mailer=mail --subject '{{ .Release.Name }}: \"#1\"'\nreport=true",
		} {
			check(name, env[name], want)
		}
	})
}

func TestChart_StorageAndDigest(t *testing.T) {
	t.Parallel()
	o := render(t, "shop", `{persistence: {size: 10Gi, storageClass: fast}, image: {tag: v1, digest: "sha256:00ff"}}`)
	if claim := o.StatefulSet.Spec.VolumeClaimTemplates[0].Spec; *claim.StorageClassName != "fast" || claim.Resources.Requests.Storage().String() != "10Gi" {
		t.Errorf("the claim is %v", &claim)
	}
	if image := o.container().Image; image != "miwnode@sha256:00ff" {
		t.Errorf("the image is %s", image)
	}
}

func TestChart_Handlers(t *testing.T) {
	t.Parallel()
	c := render(t, "shop", `
readinessProbe: {tcpSocket: {port: 80}}
livenessProbe: {exec: {command: [check]}}
lifecycle: {preStop: {httpGet: {port: 80}}}`).container()
	if c.ReadinessProbe.HTTPGet != nil || c.LivenessProbe.HTTPGet != nil || c.Lifecycle.PreStop.Sleep != nil {
		t.Errorf("a default handler remains:\n%s", toYAML(t, c))
	}
	if c := render(t, "shop", "{livenessProbe: null, lifecycle: null}").container(); c.LivenessProbe != nil || c.Lifecycle != nil {
		t.Errorf("a removed handler remains:\n%s", toYAML(t, c))
	}
}

func TestChart_Image(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{
		`image: {tag: 1234567}`:          "miwnode:1234567",
		`image: {tag: 9007199254740991}`: "miwnode:9007199254740991",
		`image: {tag: 0}`:                "miwnode:0",
		`image: {tag: 12e4567}`:          "miwnode:12e4567",

		`{global: {imageRegistry: example.org}, image: {repository: team/shop, tag: v1}}`:                  "example.org/team/shop:v1",
		`{global: {imageRegistry: example.org/mirror/}, image: {repository: "cache:5000/shop", tag: v1}}`:  "example.org/mirror/shop:v1",
		`{global: {imageRegistry: example.org}, image: {repository: example.com/a/b, digest: "sha256:0"}}`: "example.org/a/b@sha256:0",
	} {
		if got := render(t, "shop", values).container().Image; got != want {
			t.Errorf("%s: the image is %s, want %s", values, got, want)
		}
	}
	if got := render(t, "shop", "", "--set=image.tag=123456789012345678").container().Image; got != "miwnode:123456789012345678" {
		t.Errorf("with --set, the image is %s", got)
	}
}

func TestChart_OpenShift(t *testing.T) {
	t.Parallel()
	const openShift = "security.openshift.io/v1"
	for _, c := range []struct{ api, values, want string }{
		{"example.com/v1", "", "[65532,65532,65532]"},
		{openShift, "", "[null,null,null]"},
		{openShift, "podSecurityContext: {runAsUser: 1000680000}", "[1000680000,null,null]"},
		{openShift, "detectOpenShift: false", "[65532,65532,65532]"},
	} {
		s := render(t, "shop", c.values, "--api-versions="+c.api).pod().Spec.SecurityContext
		if got, _ := json.Marshal([]*int64{s.RunAsUser, s.RunAsGroup, s.FSGroup}); string(got) != c.want || !*s.RunAsNonRoot {
			t.Errorf("%+v: got\n%s", c, toYAML(t, s))
		}
	}
}

func TestChart_Additions(t *testing.T) {
	bothModes(t, func(t *testing.T, _, mode string) {
		o := render(t, "shop", mode+`
commonLabels: {team: billing, tier: back, app.kubernetes.io/instance: other}
commonAnnotations: {owner: "1"}
podLabels: {tier: front}
podMonitor: {enabled: true}
prometheusRule: {enabled: true}
ports: [{name: http, containerPort: 8080}]
extraContainers: [{name: proxy, image: proxy}]
extraObjects:
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: '{{ include "miwnode.fullname" . }}'}}
  - |
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: {{ .Release.Name }}-miwnode}
    ---
    apiVersion: v1
    kind: Secret
    metadata: {name: shop-miwnode}
  - "{{ if false }}kind: Pod{{ end }}"`)
		all := []metav1.ObjectMeta{o.Service.ObjectMeta, o.Budget.ObjectMeta, o.StatefulSet.ObjectMeta}
		if o.Deployment.Name != "" {
			all[2] = o.Deployment.ObjectMeta
		}
		for _, kind := range strings.Fields("PodMonitor PrometheusRule ServiceAccount ConfigMap Secret") {
			var object metav1.PartialObjectMetadata
			if err := yaml.Unmarshal([]byte(o.others[kind]), &object); err != nil {
				t.Fatal(err)
			}
			all = append(all, object.ObjectMeta)
			delete(o.others, kind)
		}
		o.check(t)
		for i, meta := range all {
			if meta.Name != "shop-miwnode" || meta.Namespace != "prod" || meta.Labels["team"] != "billing" || meta.Annotations["owner"] != "1" {
				t.Errorf("object %d has the metadata\n%s", i, toYAML(t, meta))
			}
		}
		pod := o.pod()
		if l := pod.Labels; l["team"] != "billing" || l["tier"] != "front" || l["app.kubernetes.io/instance"] != "shop" {
			t.Errorf("the pods have the labels %v", l)
		}
		if c := pod.Spec.Containers; len(c) != 2 || c[1].Name != "proxy" || pod.Annotations["kubectl.kubernetes.io/default-container"] != c[0].Name {
			t.Errorf("want the proxy beside the default container:\n%s", toYAML(t, pod))
		}
		if ports := o.container().Ports; len(ports) != 4 || ports[3].ContainerPort != 8080 {
			t.Errorf("the ports are %v", ports)
		}
		if got := o.StatefulSet.Spec.VolumeClaimTemplates; !reflect.DeepEqual(got, render(t, "shop", mode).StatefulSet.Spec.VolumeClaimTemplates) {
			t.Errorf("the immutable claims have changed to %v", got)
		}
	})
}

// TestChart_TakeoverCommand runs the README's command with stand-ins for both versions of Helm.
func TestChart_TakeoverCommand(t *testing.T) {
	script := documented(t, "../deploy/"+chart+"/README.md", "Take over a plain manifest")[0]
	for version, want := range map[string]bool{"v3.17.0+g301108e": false, run(t, nil, helmBinary(t), "version", "--short"): true} {
		out := run(t, []string{"VERSION=" + version}, "sh", "-euc", `helm() { if [ $1 = version ]; then echo $VERSION; else echo "$@"; fi; }; `+script)
		if !strings.Contains(out, "--take-ownership") || strings.Contains(out, "--force-conflicts") != want {
			t.Errorf("Helm %s gets the arguments %s", version, out)
		}
	}
}

// The Job may run an image that has none of the variables of the Dockerfile.
func TestChart_RecoveryJobFindsTheData(t *testing.T) {
	t.Parallel()
	var job batchv1.Job
	if err := decode(read(t, "kubernetes/recovery.yaml"), &job); err != nil {
		t.Fatal(err)
	}
	got, want := containerEnv(job.Spec.Template.Spec.Containers[0], ""), render(t, "shop", "").env()
	if name := "MIW_DATA_DIR"; got[name] != want[name] {
		t.Errorf("%s is %q in the Job, and %q in the pods", name, got[name], want[name])
	}
}

func TestChart_Refusals(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{
		`replicas: 1`:                       "set confirmReplicas=1",
		`replicas: 2`:                       "set confirmReplicas=2",
		`{replicas: 1, confirmReplicas: 2}`: "set confirmReplicas=1",

		`{persistence: {enabled: false}, lifecycle: {preStop: {sleep: {seconds: 56}}}}`: "over 55 s",
		`{persistence: {enabled: false}, updateStrategy: {type: OnDelete}}`:             "remove updateStrategy",

		`image: {repository: "shop:v1"}`:            "/image/repository",
		`image: {digest: abc}`:                      "/image/digest",
		`podMonitor: {interval: 5m}`:                "/podMonitor/interval",
		`replicas: -1`:                              "/replicas",
		`replicas: null`:                            "'replicas'",
		`replicaCount: 5`:                           "'replicaCount'",
		`persistence: {enabled: "false"}`:           "/persistence/enabled",
		`persistence: {size: 2}`:                    "/persistence/size",
		`image: {tag: 1.10}`:                        "quote it",
		`image: {tag: 12e45}`:                       "quote it",
		`image: {tag: 12345678901234567}`:           "quote it",
		`image: {tag: true}`:                        "/image/tag",
		`ports: [{port: 80}]`:                       "'containerPort'",
		`extraObjects: ["- a"]`:                     "extraObjects[0] is not an object",
		`existingSecret: ""`:                        "/existingSecret",
		`readinessProbe: null`:                      "'readinessProbe'",
		`fullnameOverride: Shop`:                    "/fullnameOverride",
		`env: {MIW_LOG_LEVEL: debug}`:               "/env",
		`env: [{name: MIW_VOTERS, value: 5}]`:       "/env/0/value",
		`env: [{name: MIW_JOIN, value: other}]`:     "env sets MIW_JOIN",
		`env: [{name: MIW_CLUSTER_NAME}]`:           "env sets MIW_CLUSTER_NAME",
		`env: [{name: MIW_EPHEMERAL}]`:              "use persistence.enabled",
		`podLabels: {app.kubernetes.io/name: a}`:    "use fullnameOverride",
		`commonLabels: {app.kubernetes.io/name: a}`: "commonLabels sets",
		`prometheusRule: {enabled: true}`:           "set podMonitor.enabled=true",
	} {
		if _, err := helm(t, values, "template", "shop", chart); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", values, err, want)
		}
	}
}
