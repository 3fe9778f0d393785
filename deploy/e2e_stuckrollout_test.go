//go:build e2e

package deploy

import (
	"errors"
	"fmt"
	"time"
)

// These scenarios restart old pods of a StatefulSet while the rollout of a broken release is stuck.
// They check the table under "Rollback" in docs/kubernetes.md.

// testStuckRollout expects Kubernetes to replace the restarted pod, and then the last one, which is
// not ready without a quorum.
func testStuckRollout(n *namespace) {
	n.install(3)
	rollBack := n.deployBrokenRelease()
	n.restartOldPod(0, 3)
	rollBack(n.documented("Rollback"))
}

// testStuckRolloutServing expects the last pod to serve without a quorum, until it restarts too.
func testStuckRolloutServing(n *namespace) {
	n.edit("path: /readyz", "path: /servingz")
	n.install(3)
	rollBack := n.deployBrokenRelease()
	n.restartOldPod(0, 2)
	if last := n.pods()[1]; !isReady(last) {
		n.t.Errorf("%s has stopped serving", last.Name)
	}
	n.restartOldPod(1, 3)
	rollBack(n.documented("Rollback"))
}

func testStuckRolloutOnDelete(n *namespace) {
	n.install(3)
	n.sh(n.documented("OnDelete"))
	rollBack := n.deployBrokenRelease()
	n.restartOldPod(0, 1)
	n.awaitWork()
	rollBack("kubectl rollout undo $W\n" + rollOut())
}

// testStuckRolloutEarlier needs the rollouts of Kubernetes before 1.37.
func testStuckRolloutEarlier(n *namespace) {
	n.install(3)
	rollBack := n.deployBrokenRelease()
	n.restartOldPod(0, 1)
	n.awaitWork()
	rollBack(n.documented("Rollback"))
}

// deployBrokenRelease leaves a rollout stuck at its first pod. The result runs a script, and checks
// that it has restored the former release with its state.
func (n *namespace) deployBrokenRelease() (rollBack func(script string)) {
	n.t.Helper()
	checkState := n.keepsState()
	n.sh("kubectl set image $W miwnode=" + n.host.image + ":broken\n" + stuckRollout(30))
	n.awaitBrokenPods(1)
	n.awaitWork()
	return func(script string) {
		n.t.Helper()
		n.step("rollback", 3, script)
		n.checkImages("readme")
		checkState()
	}
}

// restartOldPod kills the container of a pod. It checks that the broken release then reaches that
// many pods, and no other within a minute.
func (n *namespace) restartOldPod(ordinal, reached int) {
	n.t.Helper()
	n.sh(signalPods(n.pods()[ordinal:ordinal+1], "SIGKILL"))
	n.awaitBrokenPods(reached)
	end := time.Now().Add(time.Minute)
	n.await("a minute without a replacement", func() error {
		for _, p := range n.pods() {
			if p.DeletionTimestamp != nil {
				n.t.Fatalf("%s is being replaced, after the release has reached %d pods", p.Name, reached)
			}
		}
		if got := n.podsWith("broken"); got != reached {
			n.t.Fatalf("the release has reached %d pods, want %d", got, reached)
		}
		if time.Now().Before(end) {
			return errors.New("not yet")
		}
		return nil
	})
}

func (n *namespace) awaitBrokenPods(want int) {
	n.t.Helper()
	n.await(fmt.Sprint("the release to reach ", want, " pods"), func() error {
		if got := n.podsWith("broken"); got != want {
			return fmt.Errorf("it has reached %d", got)
		}
		return nil
	})
}
