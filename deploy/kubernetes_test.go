package deploy

import (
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
	var d appsv1.Deployment
	service, budget := load(t, "kubernetes/deployment.yaml", &d)
	checkType(t, d.TypeMeta, "apps/v1", "Deployment")
	checkPods(t, service, budget, d.Spec.Selector, d.Spec.Template)
	if !slices.Contains(d.Spec.Template.Spec.Containers[0].Env, corev1.EnvVar{Name: "MIW_EPHEMERAL", Value: "true"}) {
		t.Error("pods without persistent volumes need MIW_EPHEMERAL")
	}
}

func TestStatefulSet(t *testing.T) {
	var s appsv1.StatefulSet
	service, budget := load(t, "kubernetes/statefulset.yaml", &s)
	checkType(t, s.TypeMeta, "apps/v1", "StatefulSet")
	for _, claim := range s.Spec.VolumeClaimTemplates {
		s.Spec.Template.Spec.Volumes = append(s.Spec.Template.Spec.Volumes, corev1.Volume{Name: claim.Name})
	}
	checkPods(t, service, budget, s.Spec.Selector, s.Spec.Template)
	if s.Spec.PodManagementPolicy != appsv1.ParallelPodManagement || s.Spec.ServiceName != service.Name {
		t.Errorf("policy %q and service %q, want Parallel and %q", s.Spec.PodManagementPolicy, s.Spec.ServiceName, service.Name)
	}
	if s.Spec.UpdateStrategy.Type != appsv1.OnDeleteStatefulSetStrategyType {
		t.Error("a rolling update would stop a pod while another is down")
	}
}

func TestRecoveryJob(t *testing.T) {
	var s appsv1.StatefulSet
	load(t, "kubernetes/statefulset.yaml", &s)
	var job batchv1.Job
	if err := decode(read(t, "kubernetes/recovery.yaml"), &job); err != nil {
		t.Fatal(err)
	}
	checkType(t, job.TypeMeta, "batch/v1", "Job")
	got, want := job.Spec.Template.Spec, s.Spec.Template.Spec
	if !reflect.DeepEqual(got.SecurityContext, want.SecurityContext) || got.Containers[0].VolumeMounts[0] != want.Containers[0].VolumeMounts[0] {
		t.Error("the Job must use the volume as the same user and at the same path as the StatefulSet")
	}
	if claim := s.Spec.VolumeClaimTemplates[0].Name + "-" + s.Name + "-0"; got.Volumes[0].PersistentVolumeClaim.ClaimName != claim {
		t.Errorf("the Job does not mount %s", claim)
	}
}

func load(t *testing.T, path string, workload any) (service corev1.Service, budget policyv1.PodDisruptionBudget) {
	t.Helper()
	documents, objects := strings.Split(read(t, path), "\n---\n"), []any{&service, &budget, workload}
	if len(documents) != len(objects) {
		t.Fatalf("%s has %d documents, want %d", path, len(documents), len(objects))
	}
	for i, object := range objects {
		if err := decode(documents[i], object); err != nil {
			t.Fatalf("%s, document %d: %v", path, i+1, err)
		}
	}
	checkType(t, service.TypeMeta, "v1", "Service")
	checkType(t, budget.TypeMeta, "policy/v1", "PodDisruptionBudget")
	return service, budget
}

func checkType(t *testing.T, got metav1.TypeMeta, version, kind string) {
	t.Helper()
	if got.APIVersion != version || got.Kind != kind {
		t.Errorf("got %s %s, want %s %s", got.APIVersion, got.Kind, version, kind)
	}
}

// checkPods checks the references between the objects, the image and miwnode's settings.
func checkPods(t *testing.T, service corev1.Service, budget policyv1.PodDisruptionBudget, selector *metav1.LabelSelector, pod corev1.PodTemplateSpec) {
	t.Helper()
	c, imageEnv := pod.Spec.Containers[0], values(read(t, "Dockerfile"), "ENV ")
	for _, labels := range []map[string]string{service.Spec.Selector, budget.Spec.Selector.MatchLabels, selector.MatchLabels} {
		if !maps.Equal(labels, pod.Labels) {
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
		fields := map[string]string{"metadata.name": "miwnode-6d5f9c7b8d-x2x7q", "metadata.namespace": "default", "status.podIP": ip}
		env := slices.Clone(imageEnv)
		var references []string
		for _, v := range c.Env {
			if v.ValueFrom != nil {
				v.Value = fields[v.ValueFrom.FieldRef.FieldPath]
			}
			env = append(env, v.Name+"="+strings.NewReplacer(references...).Replace(v.Value))
			references = append(references, "$("+v.Name+")", v.Value)
		}
		if line := strings.Join(env, " "); strings.Contains(line, "$(") {
			t.Errorf("undefined variable in %s", line)
		}
		checkConfig(t, env, []string{"start"})
	}
}
