//go:build e2e

package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// serviceWithoutMiwnode creates release 0 of testdata/adoption. One failed probe makes a pod unready.
const serviceWithoutMiwnode = `mkdir lock; kubectl create -f - <<EOF
apiVersion: apps/v1
kind: Deployment
metadata: {name: miwnode}
spec:
  replicas: 3
  selector: {matchLabels: {app.kubernetes.io/name: miwnode}}
  template:
    metadata: {labels: {app.kubernetes.io/name: miwnode}}
    spec:
      automountServiceAccountToken: false
      containers:
        - name: app
          image: $IMAGE_0
          env: [{name: MIW_LOG_FORMAT, value: json}]
          readinessProbe: {httpGet: {path: /ready, port: 8080}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 1}
          volumeMounts: [{name: lock, mountPath: /lock}]
      volumes: [{name: lock, hostPath: {path: $PWD/lock}}]
EOF`

// testAdoption follows docs/adoption.md.
func testAdoption(n *namespace) {
	guide := func(heading string) string { return strings.Join(documented(n.t, "adoption.md", heading), "") }
	rollBack := func(revision int) string { return fmt.Sprintf("REVISION=%d\n%s", revision, guide("Rollback")) }

	n.deployRelease(0, serviceWithoutMiwnode)
	stopWatching := n.watchReadyPods(3)
	defer stopWatching()
	n.deployRelease(1, n.documented("Secret")+guide("Kubernetes"))
	cluster := n.clusterID()
	n.sh(`kubectl patch $W -p '{"spec": {"minReadySeconds": 0}}'`) // from here on, only the probe paces a rollout
	n.deployRelease(2, guide("Release 2: drop the old lock"))
	if runs := n.history().records("migrated"); len(runs) != 1 {
		n.t.Errorf("the Once has run %d times", len(runs))
	}

	n.sh(`kubectl set env $W MIW_SECRET_FILE- MIW_SECRET="$(miwnode keygen)"`)
	n.awaitFailedProbes("secret", 40) // longer than DNS caches an answer
	n.deployRelease(1, rollBack(2))
	if now := n.clusterID(); now != cluster {
		n.t.Errorf("cluster %s has replaced %s", now, cluster)
	}
	n.deployRelease(0, rollBack(1))

	n.deployRelease(1, rollBack(5))
	stopWatching()
	defer n.watchReadyPods(1)()
	n.sh(losePods(n.pods()[:2]))
	n.awaitFailedProbes("knows no leader", 30)
	n.deployRelease(0, rollBack(6))

	jobs := n.history().records("job began", "job ended")
	for i, r := range jobs {
		if r.Msg == "job ended" && (jobs[i-1].Msg != "job began" || jobs[i-1].source != r.source) {
			n.t.Fatalf("jobs overlap:\n%s: %s\n%s: %s", jobs[i-1].source, jobs[i-1].line, r.source, r.line)
		}
	}
}

// deployRelease runs a script, and waits until three pods of that release remain and do the work.
func (n *namespace) deployRelease(release int, script string) {
	n.t.Helper()
	began := time.Now()
	n.sh(fmt.Sprintf("IMAGE_0=%[1]s0 IMAGE_1=%[1]s1 IMAGE_2=%[1]s2\n%[2]s", n.host.image+":release", script))
	n.awaitPods(3)
	for _, p := range n.pods() {
		if image := p.Spec.Containers[0].Image; !strings.HasSuffix(image, fmt.Sprint(release)) {
			n.t.Fatalf("%s runs %s, want release %d", p.Name, image, release)
		}
	}
	before := len(n.history().records("job began"))
	n.await("the work to continue", func() error {
		if len(n.history().records("job began")) == before {
			return errors.New("no new job")
		}
		return nil
	})
	gap, last := time.Duration(0), began
	for _, r := range n.history().records("job began", "job ended") {
		if r.Time.After(last) {
			gap, last = max(gap, r.Time.Sub(last)), r.Time
		}
	}
	warnings := map[string]int{}
	for _, r := range n.history().warnings(began) {
		warnings[r.Msg]++
	}
	n.t.Logf("release %d: took %v, gap %v, warnings %v", release, time.Since(began).Round(time.Second), gap.Round(time.Millisecond), warnings)
}

// awaitFailedProbes waits until the pods have failed that many more probes for a cause.
func (n *namespace) awaitFailedProbes(cause string, count int) {
	n.t.Helper()
	failed := func() (total int) {
		for line := range strings.Lines(fmt.Sprint(n.history())) {
			if strings.Contains(line, "not ready:") && strings.Contains(line, cause) {
				total++
			}
		}
		return total
	}
	before := failed()
	n.await("probes to fail with "+cause, func() error {
		if got := failed() - before; got < count {
			return fmt.Errorf("%d have failed", got)
		}
		return nil
	})
}

// watchReadyPods fails the test if fewer than want pods are ready at any time before stop is called.
func (n *namespace) watchReadyPods(want int) (stop func()) {
	ctx, cancel := context.WithCancel(n.t.Context())
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for tick := time.Tick(500 * time.Millisecond); ctx.Err() == nil; <-tick {
			var list corev1.PodList
			err := n.host.get("namespaces/"+n.name+"/pods", &list)
			if ready := slices.DeleteFunc(list.Items, func(p corev1.Pod) bool { return !isReady(p) }); len(ready) < want {
				n.t.Errorf("%d pods are ready at %v, want %d; error: %v", len(ready), time.Now(), want, err)
				return
			}
		}
	})
	return func() { cancel(); watcher.Wait() }
}
