//go:build e2e

package deploy

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// slowStart returns the start delay of a release. It differs for each, so that it also marks the pods.
func slowStart(release int) string { return fmt.Sprintf("15.%03ds", release) }

func testSecondDeploy(n *namespace) {
	n.edit(":readme", ":next")
	n.edit("minReadySeconds: 40", "minReadySeconds: 5")
	n.install(3)
	n.interruptRollouts(func(release int) string { return "kubectl set env $W START_DELAY=" + slowStart(release) })
}

func testHelmSecondDeploy(n *namespace) {
	const flags = "--set image.tag=next,minReadySeconds=5"
	n.useRelease("shop")
	n.startRelease(3, n.helm("Install", flags))
	n.interruptRollouts(func(release int) string {
		return strings.Replace(n.helm("Upgrade", flags+" --set env[2].name=START_DELAY,env[2].value="+slowStart(release)), "--wait", "", 1)
	})
}

// interruptRollouts deploys again while each of the three pods stops, starts, and has just become ready.
// No node may warn, as it does when it loses its session or the quorum.
func (n *namespace) interruptRollouts(deploy func(release int) string) {
	checkState, began, release := n.keepsState(), time.Now(), 0
	n.sh(deploy(release))
	for nth := range 3 {
		// Stopping comes last, because the pod then returns with the next release, and that rollout skips it.
		for _, phase := range []string{"starting", "ready", "stopping"} {
			poll(n.t, fmt.Sprintf("pod %d of the rollout to be %s", nth+1, phase), 200*time.Millisecond, 5*time.Minute, func() error {
				if !rolloutHasReached(n.pods(), slowStart(release), nth, phase) {
					return errors.New("not yet")
				}
				return nil
			})
			release++
			n.sh(deploy(release))
		}
	}
	n.handover("the last rollout", 3, rollOut())
	n.checkQuiet("the interrupted rollouts", began)
	n.t.Logf("%s: pauses %v", n.t.Name(), n.history().pauses(began))
	checkState()
}

// rolloutHasReached reports whether nth pods with that start delay are ready, and the next has reached the phase.
func rolloutHasReached(pods []corev1.Pod, delay string, nth int, phase string) bool {
	count := map[string]int{}
	for _, p := range pods {
		switch {
		case p.DeletionTimestamp != nil:
			count["stopping"]++
		case !slices.Contains(p.Spec.Containers[0].Env, corev1.EnvVar{Name: "START_DELAY", Value: delay}):
		case isReady(p):
			count["ready"]++
		case p.Status.Phase == corev1.PodRunning:
			count["starting"]++
		}
	}
	return count["ready"] > nth || count["ready"] == nth && phase != "ready" && count[phase] > 0
}

// checkKeptQuorum checks that Kubernetes has stopped a pod while another was down.
func (n *namespace) checkKeptQuorum() {
	waits := len(n.history().records("keeping the quorum until a stopped voter is back"))
	if n.t.Logf("%s: %d pods have waited", n.t.Name(), waits); waits < 2 {
		n.t.Error("want at least two")
	}
}
