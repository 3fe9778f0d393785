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

const (
	clientSide = "kubectl apply"
	serverSide = "kubectl apply --server-side"
)

// installReleased installs the manifest and the program of the last release.
func (n *namespace) installReleased(apply string) {
	n.useManifest(run(n.t, nil, "git", "show", lastRelease(n.t)+":deploy/"+n.manifest()))
	n.edit(":readme", ":released")
	n.step("first start", 3, n.documented("Secret")+replace(n.t, n.documented("Install"), clientSide, apply))
	n.awaitAvailable(3)
}

// testManifestUpgrade applies the manifest over that of the last release.
func testManifestUpgrade(n *namespace, firstApply, secondApply string) {
	n.installReleased(firstApply)
	checkState := n.keepsState()
	n.useManifest(read(n.t, n.manifest()))
	wait := rollOut()
	if secondApply == serverSide {
		wait = "kubectl rollout status $W"
	}
	n.handover("apply", 3, secondApply+" -f deploy/"+n.manifest()+"\n"+wait)
	n.checkImages("readme")
	checkState()
	n.checkPreStop()
}

// testReleasedImage runs the program of the last release with today's manifest.
func testReleasedImage(n *namespace) {
	n.edit(":readme", ":released")
	n.install(3)
	n.checkPreStop()
}

func (n *namespace) checkPreStop() {
	deleted := n.step("delete 1", 3, deletePods(n.victims(1), ""))
	grants := n.history().records("lease acquired")
	if after := grants[len(grants)-1].Time.Sub(deleted); after < 5*time.Second {
		n.t.Errorf("the pod stopped its work %v after its deletion, before the end of preStop", after)
	}
}

// testAssignedUser runs the pods with IDs like those that OpenShift assigns.
func testAssignedUser(n *namespace) {
	n.edit("runAsGroup: 65532", "runAsGroup: 0")
	n.edit("65532", "1000650000")
	n.install(3)
	n.handover("delete 1", 3, deletePods(n.victims(1), ""))
}

// breakFirstPod takes away the volume of a StatefulSet's first pod. The result is the script that returns it.
func (n *namespace) breakFirstPod() (repair string) {
	const volume = "volume=$(kubectl get pv $(kubectl get pvc data-miwnode-0 -o jsonpath={.spec.volumeName}) -o jsonpath={.spec.local.path})\n"
	n.sh(rollOut() + volume + "mv $volume away\n" + deletePods(n.pods()[:1], ""))
	n.await("a pod without its volume", func() error {
		if p := n.pods()[0]; p.Status.Phase != corev1.PodPending {
			return fmt.Errorf("%s is %s", p.Name, p.Status.Phase)
		}
		return nil
	})
	return volume + "mv away $volume\n"
}

// testPodDown changes a StatefulSet with the strategy OnDelete while its first pod cannot start.
func testPodDown(n *namespace) {
	n.install(3)
	n.sh(n.documented("OnDelete"))
	before := n.pods()
	repair := n.breakFirstPod()
	n.sh("kubectl rollout restart $W\n" + stuckRollout(30))
	for _, old := range before[1:] {
		if !slices.ContainsFunc(n.pods(), func(p corev1.Pod) bool { return p.UID == old.UID && isReady(p) }) {
			n.t.Fatalf("%s was stopped while miwnode-0 was down", old.Name)
		}
	}
	n.step("repair", 3, repair)
	n.handover("rest of the rollout", 3, rollOut())
}

// testRollingUpdateWithPodDown does the same with RollingUpdate, and logs how long the work pauses.
func testRollingUpdateWithPodDown(n *namespace) {
	n.edit(":readme", ":next")
	n.edit("MIW_QUORUM_WAIT, value: 60s", "MIW_QUORUM_WAIT, value: 5s") // each pod waits in vain
	n.install(3)
	checkState := n.keepsState()
	repair := n.breakFirstPod()
	// The rollout cannot finish, because the first pod stays down.
	deploy := func(name, script string, replaced func(corev1.Pod) bool) {
		began := time.Now()
		n.sh(script)
		n.await("two ready pods after "+name, func() error {
			return checkReady(slices.DeleteFunc(n.pods()[1:], func(p corev1.Pod) bool { return !replaced(p) }), 2)
		})
		n.awaitWork()
		n.t.Logf("%s: %s: pauses %v", n.t.Name(), name, n.history().pauses(began))
	}
	n.sh("kubectl set image $W miwnode=" + n.host.image + ":broken")
	n.awaitBlocked("quorum")
	if bad := n.podsWith("broken"); bad != 1 {
		n.t.Errorf("the release has reached %d pods", bad)
	}
	deploy("undo", "kubectl rollout undo $W", func(p corev1.Pod) bool { return strings.HasSuffix(p.Spec.Containers[0].Image, ":next") })
	for _, delay := range []string{"0s", "20s"} {
		deploy("start delay "+delay, "kubectl set env $W START_DELAY="+delay, func(p corev1.Pod) bool {
			return slices.Contains(p.Spec.Containers[0].Env, corev1.EnvVar{Name: "START_DELAY", Value: delay})
		})
	}
	n.step("repair", 3, repair+rollOut())
	checkState()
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
				n.edit("terminationGracePeriodSeconds:", "tolerations: [{operator: Exists}]\n      nodeSelector: {pool: "+n.name+"}\n      terminationGracePeriodSeconds: 0 #")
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
							if p.Spec.Containers[0].Image == image && p.Spec.NodeName != "" {
								used = append(used, domains[p.Spec.NodeName])
								if !slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool { return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue }) {
									n.sh("kubectl patch pod " + p.Name + ` --subresource=status -p '{"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}'`)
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
