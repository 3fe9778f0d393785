package deploy

import (
	"cmp"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/json"
	"sigs.k8s.io/yaml"
)

// decode is as strict as the API server: unknown, repeated and miscapitalized fields are errors.
func decode(document string, into any) error {
	b, err := yaml.YAMLToJSONStrict([]byte(document))
	if err != nil {
		return err
	}
	strict, err := json.UnmarshalStrict(b, into)
	return errors.Join(append(strict, err)...)
}

func TestDecodeIsStrict(t *testing.T) {
	for _, spec := range []string{"{replica: 3}", "{Replicas: 3}", "{replicas: 3, replicas: 4}", "{replicas: three}"} {
		if decode("spec: "+spec, new(appsv1.Deployment)) == nil {
			t.Errorf("%s was accepted", spec)
		}
	}
}

func TestDeployment(t *testing.T) {
	o := parseObjects(t, read(t, "kubernetes/deployment.yaml"))
	checkType(t, o.Deployment.TypeMeta, "apps/v1", "Deployment")
	o.check(t)
	if o.env()["MIW_EPHEMERAL"] != "true" {
		t.Error("pods without persistent volumes need MIW_EPHEMERAL")
	}
}

func TestStatefulSet(t *testing.T) {
	o := parseObjects(t, read(t, "kubernetes/statefulset.yaml"))
	s := o.StatefulSet
	checkType(t, s.TypeMeta, "apps/v1", "StatefulSet")
	o.check(t)
	if s.Spec.PodManagementPolicy != appsv1.ParallelPodManagement || s.Spec.ServiceName != o.Service.Name {
		t.Errorf("policy %q and service %q, want Parallel and %q", s.Spec.PodManagementPolicy, s.Spec.ServiceName, o.Service.Name)
	}
	if s.Spec.UpdateStrategy.Type != appsv1.RollingUpdateStatefulSetStrategyType {
		t.Error("kubectl apply would replace no pod")
	}
}

func TestRecoveryJob(t *testing.T) {
	s := parseObjects(t, read(t, "kubernetes/statefulset.yaml")).StatefulSet
	var job batchv1.Job
	if err := decode(read(t, "kubernetes/recovery.yaml"), &job); err != nil {
		t.Fatal(err)
	}
	checkType(t, job.TypeMeta, "batch/v1", "Job")
	got, want := job.Spec.Template.Spec, s.Spec.Template.Spec
	if !reflect.DeepEqual(got.SecurityContext, want.SecurityContext) || !reflect.DeepEqual(got.Containers[0].VolumeMounts[0], want.Containers[0].VolumeMounts[0]) {
		t.Error("the Job must use the volume as the same user and at the same path as the StatefulSet")
	}
	if claim := s.Spec.VolumeClaimTemplates[0].Name + "-" + s.Name + "-0"; got.Volumes[0].PersistentVolumeClaim.ClaimName != claim {
		t.Errorf("the Job does not mount %s", claim)
	}
}

// objects are the Kubernetes objects of a release or a plain manifest.
type objects struct {
	Service     corev1.Service
	Budget      policyv1.PodDisruptionBudget
	StatefulSet appsv1.StatefulSet
	Deployment  appsv1.Deployment
	others      map[string]string // the documents, by kind
}

func parseObjects(t *testing.T, text string) *objects {
	t.Helper()
	o := &objects{others: map[string]string{}}
	known := map[string]any{"Service": &o.Service, "PodDisruptionBudget": &o.Budget, "StatefulSet": &o.StatefulSet, "Deployment": &o.Deployment}
	for document := range strings.SplitSeq(text, "\n---\n") {
		kind := strings.Join(values(document, "kind:"), "")
		if known[kind] == nil {
			o.others[kind] = document
		} else if err := decode(document, known[kind]); err != nil {
			t.Fatalf("%v in:\n%s", err, document)
		}
	}
	return o
}

func (o *objects) pod() *corev1.PodTemplateSpec {
	if o.StatefulSet.Name != "" {
		return &o.StatefulSet.Spec.Template
	}
	return &o.Deployment.Spec.Template
}

func (o *objects) container() *corev1.Container { return &o.pod().Spec.Containers[0] }

// env returns the variables that the container sees.
func (o *objects) env() map[string]string { return containerEnv(*o.container(), "10.1.2.3") }

func checkType(t *testing.T, got metav1.TypeMeta, version, kind string) {
	t.Helper()
	if got.APIVersion != version || got.Kind != kind {
		t.Errorf("got %s %s, want %s %s", got.APIVersion, got.Kind, version, kind)
	}
}

// check checks the references between the objects, the image and miwnode's settings.
func (o *objects) check(t *testing.T) {
	t.Helper()
	if len(o.others) > 0 {
		t.Errorf("unexpected objects: %q", o.others)
	}
	checkType(t, o.Service.TypeMeta, "v1", "Service")
	checkType(t, o.Budget.TypeMeta, "policy/v1", "PodDisruptionBudget")
	service, selector, pod := o.Service, cmp.Or(o.StatefulSet.Spec.Selector, o.Deployment.Spec.Selector), o.pod().DeepCopy()
	for _, claim := range o.StatefulSet.Spec.VolumeClaimTemplates {
		pod.Spec.Volumes = append(pod.Spec.Volumes, corev1.Volume{Name: claim.Name})
	}
	c, imageEnv := pod.Spec.Containers[0], values(read(t, "Dockerfile"), "ENV ")
	for _, labels := range []map[string]string{service.Spec.Selector, o.Budget.Spec.Selector.MatchLabels, selector.MatchLabels} {
		if name := "app.kubernetes.io/name"; !maps.Equal(labels, map[string]string{name: pod.Labels[name]}) {
			t.Errorf("selector %v does not match the pod's labels %v", labels, pod.Labels)
		}
	}
	if service.Spec.ClusterIP != corev1.ClusterIPNone || !service.Spec.PublishNotReadyAddresses || !slices.Contains(c.Env, corev1.EnvVar{Name: "MIW_JOIN", Value: service.Name}) {
		t.Error("MIW_JOIN must name a headless service that publishes pods before they are ready")
	}
	if len(c.Args) > 0 {
		t.Errorf("a program that embeds a node would ignore the arguments %q", c.Args)
	}
	for _, mount := range c.VolumeMounts {
		if !slices.ContainsFunc(pod.Spec.Volumes, func(v corev1.Volume) bool { return v.Name == mount.Name }) {
			t.Errorf("no volume %s", mount.Name)
		}
	}
	for path, probe := range map[string]*corev1.Probe{"/readyz": c.ReadinessProbe, "/healthz": c.LivenessProbe} {
		onHealthPort := slices.ContainsFunc(c.Ports, func(p corev1.ContainerPort) bool {
			return p.Name == probe.HTTPGet.Port.StrVal && slices.Contains(imageEnv, "MIW_HEALTH_ADDR=:"+strconv.Itoa(int(p.ContainerPort)))
		})
		if probe.HTTPGet.Path != path || !onHealthPort {
			t.Errorf("probe %v, want %s on the image's health port", probe.HTTPGet, path)
		}
	}
	for _, ip := range []string{"10.1.2.3", "fd00::3"} {
		env := slices.Clone(imageEnv)
		for name, value := range containerEnv(c, ip) {
			env = append(env, name+"="+value)
		}
		if line := strings.Join(env, " "); strings.Contains(line, "$(") {
			t.Errorf("undefined variable in %s", line)
		}
		checkConfig(t, env, []string{"start"})
	}
}

// containerEnv resolves the variables of a container as the kubelet does.
func containerEnv(c corev1.Container, ip string) map[string]string {
	fields := map[string]string{"metadata.name": "miwnode-6d5f9c7b8d-x2x7q", "metadata.namespace": "default", "status.podIP": ip}
	env := map[string]string{}
	var references []string
	for _, v := range c.Env {
		if v.ValueFrom != nil {
			v.Value = fields[v.ValueFrom.FieldRef.FieldPath]
		}
		env[v.Name] = strings.NewReplacer(references...).Replace(v.Value)
		references = append(references, "$("+v.Name+")", v.Value)
	}
	return env
}
