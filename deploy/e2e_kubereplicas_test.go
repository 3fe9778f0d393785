//go:build e2e

package deploy

import (
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// kubeReplicas is the orchestrator of a Deployment.
type kubeReplicas struct {
	*namespace
	dnsCache bool
}

func (k kubeReplicas) start(replicas, expect int) []string {
	k.edit(`MIW_BOOTSTRAP_EXPECT, value: "3"`, fmt.Sprintf(`MIW_BOOTSTRAP_EXPECT, value: "%d"`, expect))
	k.install(replicas)
	return k.awaitAddresses(replicas)
}

func (k kubeReplicas) cli(replica, stdin, args string) (string, error) {
	return k.try(fmt.Sprintf("printf %q | kubectl exec --stdin=%t %s -- miwnode %s", stdin, stdin != "", replica, args))
}

func (k kubeReplicas) keepListed(replica string) (address string, unlist func()) {
	address = k.named(replica)[0].Status.PodIP
	remove := k.addDeadHost(address)
	return address, func() { k.sh(remove) }
}

func (k kubeReplicas) replace(victims []string, replicas int) []string {
	k.sh(losePods(k.named(victims...)))
	return k.awaitAddresses(replicas)
}

func (k kubeReplicas) dnsLag() time.Duration {
	if k.dnsCache {
		return 30 * time.Second
	}
	return 0
}

func (k kubeReplicas) restarted(replica string) bool {
	return k.named(replica)[0].Status.ContainerStatuses[0].RestartCount > 0
}

func (k kubeReplicas) named(names ...string) []corev1.Pod {
	pods := slices.DeleteFunc(k.pods(), func(p corev1.Pod) bool { return !slices.Contains(names, p.Name) })
	if len(pods) != len(names) {
		k.t.Fatalf("%d of the pods %v exist", len(pods), names)
	}
	return pods
}

// awaitAddresses returns the names of the pods once that many have an address for DNS to list.
func (k kubeReplicas) awaitAddresses(replicas int) (names []string) {
	k.await(fmt.Sprint(replicas, " pods with an address"), func() error {
		names = nil
		for _, p := range k.pods() {
			if p.Status.PodIP != "" {
				names = append(names, p.Name)
			}
		}
		if len(names) != replicas {
			return fmt.Errorf("got %v", names)
		}
		return nil
	})
	return names
}
