//go:build e2e

package deploy

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// testManifestUpgrade applies the manifest over that of a release's commit.
func testManifestUpgrade(n *namespace, commit string) {
	n.useManifest(run(n.t, nil, "git", "show", commit+":deploy/"+n.manifest()))
	n.install(3)
	n.useManifest(read(n.t, n.manifest()))
	n.handover("apply", 3, "kubectl apply -f deploy/"+n.manifest()+"\n"+rollOut())
	if slices.ContainsFunc(n.pods(), func(p corev1.Pod) bool { return p.Spec.Containers[0].Lifecycle == nil }) {
		n.t.Error("a pod of the old manifest remains")
	}

	deleted := n.step("delete 1", 3, deletePods(n.victims(1), ""))
	grants := n.history().records("lease acquired")
	if after := grants[len(grants)-1].Time.Sub(deleted); after < 5*time.Second {
		n.t.Errorf("the pod stopped its work %v after its deletion, before the end of preStop", after)
	}
}

// testServerSideApply checks that the StatefulSet of 0.3.0 needs the documented patch, and no more.
func testServerSideApply(n *namespace) {
	apply := "kubectl apply --server-side -f deploy/" + n.manifest()
	n.useManifest(run(n.t, nil, "git", "show", "bbf7289:deploy/"+n.manifest()))
	n.step("first start", 3, replace(n.t, n.documented("Install"), "kubectl apply", "kubectl apply --server-side"))
	n.useManifest(read(n.t, n.manifest()))
	n.sh("if " + apply + " 2>stderr; then exit 1; fi; cat stderr; grep rollingUpdate stderr")
	n.handover("patch and apply", 3, codeBlock(n.t, "../CHANGELOG.md", "sh")+apply)
}

// testAssignedUser runs the pods with IDs like those that OpenShift assigns.
func testAssignedUser(n *namespace) {
	n.edit("runAsGroup: 65532", "runAsGroup: 0")
	n.edit("65532", "1000650000")
	n.install(3)
	n.handover("delete 1", 3, deletePods(n.victims(1), ""))
}

// testPodDown changes a StatefulSet while its first pod cannot start.
func testPodDown(n *namespace) {
	n.install(3)
	const volume = "volume=$(kubectl get pv $(kubectl get pvc data-miwnode-0 -o jsonpath={.spec.volumeName}) -o jsonpath={.spec.local.path})\n"
	before := n.pods()
	n.sh(rollOut() + volume + "mv $volume away\n" + deletePods(before[:1], ""))
	n.await("a pod without its volume", func() error {
		if p := n.pods()[0]; p.Status.Phase != corev1.PodPending {
			return fmt.Errorf("%s is %s", p.Name, p.Status.Phase)
		}
		return nil
	})
	n.sh("kubectl rollout restart $W\n" + stuckRollout(30))
	for _, old := range before[1:] {
		if !slices.ContainsFunc(n.pods(), func(p corev1.Pod) bool { return p.UID == old.UID && isReady(p) }) {
			n.t.Fatalf("%s was stopped while miwnode-0 was down", old.Name)
		}
	}
	n.step("repair", 3, volume+"mv away $volume")
	n.handover("rest of the rollout", 3, rollOut())
}

// testSpread has the scheduler place the pods of several releases on hosts without a kubelet.
// The test reports each pod as ready, so that the rollout continues.
func testSpread(t *testing.T, host *kubeHost) {
	for name, zones := range map[string][]string{"hosts": {"", "", ""}, "zones": {"a", "a", "a", "b", "b", "c"}} {
		for _, kind := range []string{"deployment", "statefulset"} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				n := newNamespace(t, host, kind, "")
				domains := map[string]string{} // by host: its zone, or else its name
				var nodes string
				for i, zone := range zones {
					node, label := fmt.Sprint(n.name, i), ""
					domains[node] = node
					if zone != "" {
						domains[node], label = zone, ", topology.kubernetes.io/zone: "+zone
					}
					nodes += fmt.Sprintf(`---
{apiVersion: v1, kind: Node, metadata: {name: %[1]s, labels: {kubernetes.io/hostname: %[1]s, pool: %s%s}},
 status: {capacity: {cpu: 64, memory: 256Gi, pods: 100}}}`+"\n", node, n.name, label)
				}
				n.edit("minReadySeconds: 40", "minReadySeconds: 0")
				n.edit("terminationGracePeriodSeconds: 95", "terminationGracePeriodSeconds: 0\n      tolerations: [{operator: Exists}]\n      nodeSelector: {pool: "+n.name+"}")
				n.edit("sleep: {seconds: 5}", "sleep: {seconds: 0}")
				n.sh("kubectl create -f - <<EOF\n" + nodes + "EOF\n" + n.documented("Install"))
				for release := range 6 {
					image := fmt.Sprint("release", release)
					n.sh("kubectl set image $W miwnode=" + image)
					var used []string
					n.await("the pods of "+image, func() error {
						used = nil
						pods := n.pods()
						for _, p := range pods {
							switch current := p.Spec.Containers[0].Image == image; {
							case !current && n.persistent():
								n.sh(deletePods([]corev1.Pod{p}, "--ignore-not-found"))
							case current && p.Spec.NodeName != "":
								used = append(used, domains[p.Spec.NodeName])
								if !slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool { return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue }) {
									n.sh("kubectl patch pod " + p.Name + ` --subresource=status -p '{"status": {"conditions": [{"type": "Ready", "status": "True"}]}}'`)
								}
							}
						}
						if len(pods) != 3 || len(used) != 3 {
							return fmt.Errorf("%d of %d pods are new and placed", len(used), len(pods))
						}
						return nil
					})
					if len(slices.Compact(slices.Sorted(slices.Values(used)))) != 3 {
						t.Errorf("the pods of %s are in %s", image, strings.Join(used, ", "))
					}
				}
			})
		}
	}
}
