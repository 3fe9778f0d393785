//go:build e2e

package deploy

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// TestE2EKubernetes runs each scenario with both manifests, and the routine ones also with
// a DNS cache. A scenario has its own namespace, whose logs are checked for overlaps.
func TestE2EKubernetes(t *testing.T) {
	files := buildKubeFiles(t)
	kinds := []string{"deployment", "statefulset"}
	// Beside other scenarios, the leader of twelve pods gets too little processor time to keep leading.
	t.Run("alone", func(t *testing.T) {
		host := startKubeHost(t, files, false)
		for _, kind := range kinds {
			t.Run(kind+"/twelve", func(t *testing.T) { testTwelve(newNamespace(t, host, kind, "")) })
		}
	})
	t.Run("spread", func(t *testing.T) { testSpread(t, startKubeHost(t, files, false)) })
	// Without this feature, as before Kubernetes 1.37, a StatefulSet replaces a pod while another is down.
	t.Run("earlier", func(t *testing.T) {
		t.Parallel()
		host := startKubeHost(t, files, true, "MaxUnavailableStatefulSet=false")
		add := scenarioAdder(t, host, "statefulset")
		add("pod-down-rolling", testRollingUpdateWithPodDown)
		add("stuck-rollout", testStuckRolloutEarlier)
		add("second-deploy", func(n *namespace) { testSecondDeploy(n); n.checkKeptQuorum() })
		add("helm-second-deploy", func(n *namespace) { testHelmSecondDeploy(n); n.checkKeptQuorum() })
	})
	for name, dnsCache := range map[string]bool{"cached": true, "direct": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			host := startKubeHost(t, files, dnsCache)
			for _, kind := range kinds {
				t.Run(kind, func(t *testing.T) {
					t.Parallel()
					add := scenarioAdder(t, host, kind)
					add("rollout", testRollout)
					add("scale", testScale)
					add("delete", testDelete)
					if kind == "deployment" {
						for name, l := range losses {
							add("replace-"+name, func(n *namespace) { l.test(n.t, kubeReplicas{n, dnsCache}) })
						}
					}
					if dnsCache && kind == "deployment" {
						add("adoption", testAdoption)
					}
					if !dnsCache {
						add("dashboard", testDashboard)
						add("slow-drain", testSlowDrain)
						add("helm", testHelm)
						add("helm-scale", testHelmScale)
						add("helm-two-releases", testTwoReleases)
						add("helm-takeover", testHelmTakeover)
						add("helm-upgrade", testHelmUpgrade)
						add("own-chart", testOwnChart)
						add("second-deploy", testSecondDeploy)
						if kind == "statefulset" {
							add("recovery", testRecovery)
							add("helm-recovery", func(n *namespace) { n.useRelease("shop"); testRecovery(n) })
							add("pod-down", testPodDown)
							add("stuck-rollout", testStuckRollout)
							add("stuck-rollout-servingz", testStuckRolloutServing)
							add("stuck-rollout-ondelete", testStuckRolloutOnDelete)
							add("released-image", testReleasedImage)
							add("server-side", func(n *namespace) { testManifestUpgrade(n, serverSide, serverSide) })
							add("server-side-later", func(n *namespace) { testManifestUpgrade(n, clientSide, serverSide) })
						}
						add("upgrade", func(n *namespace) { testManifestUpgrade(n, clientSide, clientSide) })
						add("assigned-user", testAssignedUser)
						add("bad-release", testBadRelease)
						add("dead-host", testDeadHost)
						add("crash", testCrash)
						add("no-quorum", testNoQuorum)
					}
					t.Run("reuse", func(t *testing.T) {
						t.Parallel()
						host := startKubeHost(t, files, dnsCache) // other pods would take the addresses
						testAddressReuse(newNamespace(t, host, kind, "-a"), newNamespace(t, host, kind, "-b"))
					})
				})
			}
		})
	}
}

// scenarioAdder returns a function that starts a scenario as a parallel subtest of t.
func scenarioAdder(t *testing.T, host *kubeHost, kind string) func(name string, scenario func(*namespace)) {
	return func(name string, scenario func(*namespace)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			scenario(newNamespace(t, host, kind, ""))
		})
	}
}

func testRollout(n *namespace) {
	n.install(3)
	n.handover("rollout restart", 3, n.documented("Rolling restart"))
	n.handover("eviction", 3, evict(n.victims(1)[0]))
	if !n.persistent() {
		n.sh(`kubectl patch $W -p '{"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}'`)
		n.step("Recreate", 3, n.documented("Rolling restart"))
	}
}

func testScale(n *namespace) {
	n.install(3)
	cluster := n.clusterID()
	n.handover("3 to 7", 7, scaleTo(7))
	n.handover("7 to 3", 3, scaleTo(3))
	if n.persistent() {
		n.step("3 to 1", 1, n.documented("Scaling below three"))
	} else {
		n.handover("3 to 1", 1, scaleTo(1))
	}
	n.handover("1 to 3", 3, scaleTo(3))
	n.step("3 to 0", 0, scaleTo(0))
	n.step("0 to 3", 3, scaleTo(3))
	n.handover("3 to 5", 5, scaleTo(5))
	n.step("5 to 0", 0, scaleTo(0))
	n.step("0 to 3 after 5", 3, scaleTo(3))
	if kept := n.clusterID() == cluster; kept != n.persistent() {
		n.t.Errorf("the cluster has outlived its pods: %v, want %v", kept, n.persistent())
	}
}

func testTwelve(n *namespace) {
	n.install(12)
	if bootstraps := n.history().records("cluster bootstrapped"); len(bootstraps) != 1 {
		n.t.Errorf("%d bootstraps, want one: %v", len(bootstraps), bootstraps)
	}
	n.handover("12 to 3", 3, scaleTo(3))

	// The manifests also serve the image without an application.
	n.sh("kubectl set image $W miwnode=" + n.host.image + ":plain\n" + n.documented("Full restart"))
	n.awaitPods(3)
	n.sh("kubectl exec $W -- miwnode exec --key job -- miwnode version")
}

func testDelete(n *namespace) {
	n.install(3)
	n.handover("delete 1", 3, deletePods(n.victims(1), ""))
	n.step("delete 2", 3, deletePods(n.victims(2), ""))
	n.step("delete 3", 3, deletePods(n.victims(3), ""))
	for count := 1; count <= 3; count++ {
		n.step(fmt.Sprint("force-delete ", count), 3, deletePods(n.victims(count), "--force"))
	}
}

func testCrash(n *namespace) {
	n.install(3)
	cluster := n.clusterID()
	n.step("kill 1", 3, signalPods(n.victims(1), "SIGKILL"))
	n.step("lose 1", 3, losePods(n.victims(1)))
	n.step("kill 3", 3, signalPods(n.victims(3), "SIGKILL"))
	if now := n.clusterID(); now != cluster {
		n.t.Errorf("cluster %s has replaced %s", now, cluster)
	}
	n.step("lose 3", 3, losePods(n.victims(3)))
}

func testNoQuorum(n *namespace) {
	n.install(3)
	if n.persistent() {
		n.sh(scaleTo(1))
	} else {
		n.sh(losePods(n.victims(2)))
	}
	n.awaitBlocked("quorum")
	n.sh(evict(n.pods()[0]))
	n.step("full restart", 3, n.documented("Full restart"))
}

// awaitBlocked waits until no pod is ready and the runbook's diagnosis names the cause.
func (n *namespace) awaitBlocked(cause string) {
	n.t.Helper()
	n.await("the status to name "+cause, func() error {
		if slices.ContainsFunc(n.pods(), isReady) {
			return errors.New("a pod is ready")
		}
		if out := n.sh("{ " + n.documented("No pod is ready") + "} 2>&1 || true"); !strings.Contains(out, cause) {
			return errors.New(out)
		}
		return nil
	})
}

// addDeadHost adds a node without a kubelet. Its pod never finishes terminating and stays in DNS.
// The result is the script that removes the pod.
func (n *namespace) addDeadHost(address string) (remove string) {
	n.sh(fmt.Sprintf(`kubectl create -f - <<EOF
---
{apiVersion: v1, kind: Node, metadata: {name: %[1]s}, spec: {unschedulable: true}}
---
{apiVersion: v1, kind: Pod, metadata: {name: lost, labels: {app.kubernetes.io/name: miwnode}},
 spec: {nodeName: %[1]s, containers: [{name: miwnode, image: miwnode}]}}
EOF
		kubectl patch pod lost --subresource=status -p '{"status": {"phase": "Running", "podIP": "%[2]s", "podIPs": [{"ip": "%[2]s"}]}}'
		kubectl delete pod lost --wait=false`, n.name, address))
	return "NODE=" + n.name + "\n" + n.documented("Dead host") + "kubectl wait --for=delete --timeout=2m pod/lost"
}

func testDeadHost(n *namespace) {
	const address = "10.244.0.250" // on the pods' bridge, and never assigned
	n.install(3)
	remove := n.addDeadHost(address)
	n.step("lose 1", 3, losePods(n.victims(1)))
	n.step("delete 1", 3, deletePods(n.victims(1), ""))
	n.step("3 to 0", 0, scaleTo(0))
	if n.persistent() {
		n.step("0 to 3", 3, scaleTo(3))
	} else {
		n.sh(scaleTo(3))
		n.awaitBlocked(address)
	}
	n.step("out of service", 3, remove)
}

func testBadRelease(n *namespace) {
	n.install(3)
	checkState := n.keepsState()
	n.sh(rollOut() + "kubectl set image $W miwnode=" + n.host.image + ":crash\n" + stuckRollout(70))
	n.awaitCrashes()
	n.step("rollback", 3, n.documented("Rollback"))
	n.checkImages("readme")
	n.sh("kubectl set image $W miwnode=" + n.host.image + ":broken\n" + stuckRollout(30))
	n.step("rollback of a release that never starts", 3, n.documented("Rollback"))
	n.checkImages("readme")
	checkState()
}

// podsWith counts the pods whose image has the tag.
func (n *namespace) podsWith(tag string) int {
	return len(slices.DeleteFunc(n.pods(), func(p corev1.Pod) bool { return !strings.HasSuffix(p.Spec.Containers[0].Image, ":"+tag) }))
}

func (n *namespace) checkImages(tag string) {
	n.t.Helper()
	if got, want := n.podsWith(tag), len(n.pods()); got != want {
		n.t.Errorf("%d of %d pods have the image %s", got, want, tag)
	}
}

// awaitCrashes waits until the image "crash" has crashed twice, and checks that only one pod has it.
func (n *namespace) awaitCrashes() {
	n.t.Helper()
	n.await("the release to crash twice", func() error {
		if bad := n.podsWith("crash"); bad > 1 {
			n.t.Fatalf("the release has reached %d pods", bad)
		}
		if crashes := strings.Count(fmt.Sprint(n.history()), "panic: bad release"); crashes < 2 {
			return fmt.Errorf("%d crashes", crashes)
		}
		return nil
	})
}

func testSlowDrain(n *namespace) {
	n.edit(":readme", ":slow")
	n.install(3)
	n.handover("rollout restart", 3, n.documented("Rolling restart"))
	pods := n.victims(2)
	n.handover("eviction", 3, evict(pods[0])+"if "+evict(pods[1])+"then echo the budget allows two evictions; exit 1; fi")
	deleted := n.history()
	n.step("delete 3", 3, deletePods(n.victims(3), ""))
	logs, running := n.history(), 1
	if n.persistent() { // the first new pod has no quorum until the second starts, and may lose its lease
		maps.DeleteFunc(logs, func(source, _ string) bool { return deleted[source] == "" })
		running = 0
	}
	if begun, finished := slices.Compact(logs.mails()), logs.printed("drained with token"); len(begun) == 0 || !slices.Equal(begun[:len(begun)-running], finished) {
		n.t.Errorf("the runs with the tokens %v have begun, but only %v have finished", begun, finished)
	}
	n.step("force-delete 1", 3, deletePods(n.victims(1), "--force"))
	n.step("force-delete 3", 3, deletePods(n.victims(3), "--force"))
	pods = n.victims(3)
	n.step("force-delete 3 that are draining", 3, deletePods(pods, "")+deletePods(pods, "--force --ignore-not-found"))
}

func testRecovery(n *namespace) {
	n.install(3)
	mark := func(text string) { n.sh("kubectl exec $W -- miwnode exec --key " + text + " -- miwnode version") }
	check := func(text string, want bool) {
		n.t.Helper()
		if out := n.sh("kubectl exec $NAME-1 -- miwnode history"); strings.Contains(out, text) != want {
			n.t.Errorf("the history has %s: %v, want %v\n%s", text, !want, want, out)
		}
	}
	// The claim of another workload with the same label, as in a parent chart.
	n.sh(`kubectl create -f - <<EOF
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data-$NAME-db-0, labels: {app.kubernetes.io/name: $NAME}},
 spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}}
EOF`)
	mark("before-backup")
	n.sh(n.documented("Backup"))
	mark("after-backup")

	n.step("3 to 0", 0, scaleTo(0))
	n.sh("kubectl delete pvc data-$NAME-0 data-$NAME-1\n" + scaleTo(3))
	n.awaitBlocked("quorum")
	n.step("recover", 3, "N=2\n"+n.documented("Majority of the volumes lost"))
	check("after-backup", true)

	// An abandoned recovery leaves the ordinals shifted.
	n.step("3 to 0", 0, scaleTo(0))
	n.sh(`kubectl patch $W -p '{"spec": {"ordinals": {"start": 2}}}'`)
	n.step("restore", 3, n.documented("Restore"))
	check("before-backup", true)
	check("after-backup", false)
	n.sh("kubectl get pvc data-$NAME-db-0")
}

// testAddressReuse makes two clusters swap their addresses while DNS may still have the old ones:
// first with different secrets, then with the same.
func testAddressReuse(a, b *namespace) {
	addresses := func(n *namespace) (all []string) {
		for _, p := range n.pods() {
			all = append(all, p.Status.PodIP)
		}
		return slices.Sorted(slices.Values(all))
	}
	a.install(3)
	b.install(3)
	for _, secrets := range []string{"two secrets", "one secret"} {
		former := addresses(a)
		a.sh(scaleTo(0))
		b.step("3 to 0", 0, scaleTo(0))
		a.awaitPods(0)
		if secrets == "one secret" {
			b.sh("kubectl delete secret miwnode; kubectl create secret generic miwnode --from-file=../" + a.name + "/secret")
		}
		b.sh("printf 10.244.0.1 >/var/lib/cni/networks/pods/last_reserved_ip.0\n" + scaleTo(3))
		b.await("the addresses of the other cluster", func() error {
			if now := addresses(b); !slices.Equal(now, former) {
				return fmt.Errorf("got %v, want %v", now, former)
			}
			return nil
		})
		a.step(secrets, 3, scaleTo(3))
		b.awaitSettled(3)
		if id := a.clusterID(); id == b.clusterID() {
			a.t.Errorf("%s: both are cluster %s", secrets, id)
		}
		a, b = b, a
	}
}
