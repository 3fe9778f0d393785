//go:build e2e

package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// namespace is one miwnode cluster on Kubernetes, deployed from a shipped manifest or the chart.
type namespace struct {
	t          *testing.T
	host       *kubeHost
	name, kind string
	dir        string // the working directory of its commands, as the test sees it
	release    string // empty without Helm
	workload   string // the name of its objects
	variables  string // the script that sets the variables of the runbook
}

func newNamespace(t *testing.T, host *kubeHost, kind, suffix string) *namespace {
	n := &namespace{t: t, host: host, kind: kind, name: kind + "-" + path.Base(t.Name()) + suffix}
	n.dir, n.workload, n.variables = host.state+"/"+n.name, "miwnode", n.documented("Runbook")
	run(t, nil, "mkdir", "-p", n.dir+"/deploy/kubernetes")
	// This image has none of the variables of the miwnode image.
	write(t, n.dir+"/deploy/kubernetes/recovery.yaml", replace(t, read(t, "kubernetes/recovery.yaml"), "image: miwnode", "image: "+host.image+":bare"))
	run(t, nil, "cp", "kubernetes/rollout.sh", n.dir+"/deploy/kubernetes")
	n.useManifest(read(t, n.manifest()))
	n.sh("kubectl create namespace " + n.name)
	if n.persistent() {
		n.sh(`for i in $(seq 12); do mkdir volume$i; echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: ${PWD##*/}-$i}, spec: {
 storageClassName: local, accessModes: [ReadWriteOnce], capacity: {storage: 2Gi}, local: {path: $PWD/volume$i},
 nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
			done | kubectl create -f -`)
	}
	t.Cleanup(n.close)
	return n
}

func (n *namespace) close() {
	if n.t.Failed() {
		n.t.Log(n.sh(`kubectl get pods -o wide; for pod in $(kubectl get pods -o name); do kubectl exec $pod -- miwnode status 2>&1 || true; done`))
	}
	n.sh("kubectl delete --ignore-not-found $W")
	defer func() { n.history().checkExclusive(n.t) }()
	n.awaitPods(0)
}

func (n *namespace) persistent() bool { return n.kind == "statefulset" }

func (n *namespace) history() history { return n.host.history(n.t, n.name, n.workload) }

// manifest returns the path of the manifest below deploy/.
func (n *namespace) manifest() string { return "kubernetes/" + n.kind + ".yaml" }

// useManifest replaces the namespace's copy of the manifest, and adapts it to the test.
func (n *namespace) useManifest(text string) {
	write(n.t, n.dir+"/deploy/"+n.manifest(), text)
	n.edit("image: miwnode", "image: "+n.host.image+":readme")
	n.edit("cpu: 100m", "cpu: 10m") // so that all scenarios fit on two cores
	n.edit("env:\n", testVariables)
}

// testVariables begins the variables of a container whose log is part of a history.
const testVariables = `env:
            - {name: MIW_LOG_FORMAT, value: json}
            - {name: MIW_LOG_LEVEL, value: debug}
`

// edit changes the namespace's copy of the manifest.
func (n *namespace) edit(old, replacement string) {
	file := n.dir + "/deploy/" + n.manifest()
	write(n.t, file, replace(n.t, read(n.t, file), old, replacement))
}

// try runs a script on the host, with the variables that the runbook defines.
func (n *namespace) try(script string) (string, error) {
	prelude := fmt.Sprintf("kubectl() { command kubectl -n %s \"$@\"; }; export -f kubectl; export HELM_NAMESPACE=%[1]s\n%[2]s", n.name, n.variables)
	return try(nil, "docker", "exec", "-w", "/state/"+n.name, n.host.container, "nice", "bash", "-euo", "pipefail", "-c", prelude+script)
}

func (n *namespace) sh(script string) string {
	n.t.Helper()
	out, err := n.try(script)
	if err != nil {
		n.t.Fatal(err)
	}
	return out
}

// documented returns the commands under a heading of docs/kubernetes.md.
func (n *namespace) documented(heading string) string {
	return strings.ReplaceAll(strings.Join(documented(n.t, "kubernetes.md", heading), ""), "statefulset", n.kind)
}

func (n *namespace) install(replicas int) {
	n.t.Helper()
	if n.release != "" {
		n.installRelease(replicas)
		return
	}
	n.edit("replicas: 3", fmt.Sprint("replicas: ", replicas))
	n.step(fmt.Sprint("first start of ", replicas), replicas, n.documented("Secret")+n.documented("Install"))
	n.awaitAvailable(replicas)
}

// awaitAvailable waits out the minReadySeconds of a StatefulSet. Until then, a deploy replaces all pods at once.
func (n *namespace) awaitAvailable(replicas int) {
	n.t.Helper()
	if n.persistent() {
		n.sh(fmt.Sprintf("kubectl wait --for=jsonpath={.status.availableReplicas}=%d --timeout=3m $W", replicas))
	}
}

// step runs a script and waits until the cluster has settled with that many replicas. It logs
// the singleton's longest gap, and returns when the script began.
func (n *namespace) step(name string, replicas int, script string) time.Time {
	n.t.Helper()
	began := time.Now()
	n.sh(script)
	n.awaitSettled(replicas)
	gap, grants := n.history().longestGap(began)
	n.t.Logf("%s: %s: gap %v, %d grants, %d warnings", n.t.Name(), name, gap, grants, len(n.history().warnings(began)))
	return began
}

// handover is a step that keeps the cluster healthy: it keeps its state, and no replica loses a
// lease, repeats a scheduled run or warns about the cluster.
func (n *namespace) handover(name string, replicas int, script string) {
	n.t.Helper()
	cluster, repeated := n.clusterID(), n.history().repeatedReports()
	began := n.step(name, replicas, script)
	n.checkQuiet(name, began)
	if now := n.clusterID(); now != cluster {
		n.t.Errorf("%s: cluster %s has replaced %s", name, now, cluster)
	}
	if n.history().repeatedReports() != repeated {
		n.t.Errorf("%s: a report was written twice: %v", name, n.history().reports())
	}
}

// checkQuiet checks that no replica has warned about the cluster since the step began.
func (n *namespace) checkQuiet(name string, began time.Time) {
	n.t.Helper()
	// The scenarios share one machine, and a node is right to report it when that stalls.
	stall := func(r record) bool {
		return strings.HasPrefix(r.Msg, "leader was paused") || strings.HasPrefix(r.Msg, "disk is slow")
	}
	if warnings := slices.DeleteFunc(n.history().warnings(began), stall); len(warnings) > 0 {
		n.t.Errorf("%s: the first warning is in %s: %s", name, warnings[0].source, warnings[0].line)
	}
}

func (n *namespace) await(what string, check func() error) {
	n.t.Helper()
	poll(n.t, what, time.Second, 3*time.Minute, check)
}

// pods returns the replicas, without those on the dead host.
func (n *namespace) pods() []corev1.Pod {
	var list corev1.PodList
	if err := n.host.get("namespaces/"+n.name+"/pods?labelSelector=app.kubernetes.io/name="+n.workload, &list); err != nil {
		n.t.Fatal(err)
	}
	return slices.DeleteFunc(list.Items, func(p corev1.Pod) bool { return p.Spec.NodeName == n.name })
}

func isReady(p corev1.Pod) bool {
	return p.DeletionTimestamp == nil && len(p.Status.ContainerStatuses) == 1 && p.Status.ContainerStatuses[0].Ready
}

func checkReady(pods []corev1.Pod, replicas int) error {
	if len(pods) != replicas {
		return fmt.Errorf("there are %d pods", len(pods))
	}
	for _, p := range pods {
		if !isReady(p) {
			return fmt.Errorf("%s is not ready", p.Name)
		}
	}
	return nil
}

func (n *namespace) awaitPods(replicas int) {
	n.t.Helper()
	n.await(fmt.Sprint(replicas, " ready pods"), func() error { return checkReady(n.pods(), replicas) })
}

// awaitSettled waits until the pods are ready, form one cluster, and run both pieces of work.
func (n *namespace) awaitSettled(replicas int) {
	n.t.Helper()
	n.await(fmt.Sprint("a cluster of ", replicas), func() error {
		pods := n.pods()
		if err := checkReady(pods, replicas); err != nil || replicas == 0 {
			return err
		}
		return n.checkMembers(pods)
	})
	if replicas > 0 {
		n.awaitWork()
	}
}

func (n *namespace) awaitWork() {
	n.t.Helper()
	before := n.history()
	n.await("the work to continue", func() error {
		now := n.history()
		if len(now.mails()) == len(before.mails()) || len(now.reports()) == len(before.reports()) {
			return errors.New("no new mail or no new report")
		}
		return nil
	})
}

// checkMembers checks that the members that are alive or vote are exactly the pods.
func (n *namespace) checkMembers(pods []corev1.Pod) error {
	out, err := n.try("kubectl exec " + pods[0].Name + " -- miwnode members -o json")
	if err != nil {
		return err
	}
	var list struct {
		Members []struct {
			ID           string `json:"node_id"`
			Addr, Gossip string
			Voter        bool
		}
	}
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		return err
	}
	var got, want []string
	for _, m := range list.Members {
		if m.Voter || m.Gossip == "alive" {
			got = append(got, m.ID+" "+m.Addr+" "+m.Gossip)
		}
	}
	for _, p := range pods {
		want = append(want, p.Name+" "+p.Status.PodIP+":7400 alive")
	}
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		return fmt.Errorf("the members are %q, the pods %q", got, want)
	}
	return nil
}

func (n *namespace) clusterID() string {
	n.t.Helper()
	var status struct {
		ID string `json:"cluster_id"`
	}
	var out string
	poll(n.t, "the status", time.Second, 15*time.Second, func() (err error) { // the command fails during an election
		out, err = n.try("kubectl exec $W -- miwnode status -o json")
		return err
	})
	if err := json.Unmarshal([]byte(out), &status); err != nil || status.ID == "" {
		n.t.Fatalf("no cluster ID in %s: %v", out, err)
	}
	return status.ID
}

// keepsState writes a checkpoint, and returns a function that checks that the same cluster still has it.
func (n *namespace) keepsState() (check func()) {
	n.t.Helper()
	cluster := n.clusterID()
	n.sh("printf 42 | kubectl exec -i $W -- miwnode exec --key progress -- miwnode checkpoint set")
	return func() {
		n.t.Helper()
		if now, got := n.clusterID(), n.sh("kubectl exec $W -- miwnode checkpoint get progress"); now != cluster || got != "42" {
			n.t.Errorf("cluster %s has the checkpoint %q, want %s and 42", now, got, cluster)
		}
	}
}

// victims returns that many pods, beginning with the owner of the singleton.
func (n *namespace) victims(count int) []corev1.Pod {
	grants, pods := n.history().records("lease acquired"), n.pods()
	owner := slices.IndexFunc(pods, func(p corev1.Pod) bool { return strings.Contains(grants[len(grants)-1].source, string(p.UID)) })
	if owner < 0 {
		n.t.Fatalf("no pod has the last lease: %s", grants[len(grants)-1].line)
	}
	pods[0], pods[owner] = pods[owner], pods[0]
	return pods[:count]
}

// The following functions return scripts.

// rollOut fails if the rollout does not finish.
func rollOut() string { return "deploy/kubernetes/rollout.sh $W\n" }

// fails succeeds only if the script fails and prints the message.
func fails(script, message string) string {
	return fmt.Sprintf("if { %s} 2>stderr; then exit 1; fi; cat stderr; grep -E %q stderr\n", script, message)
}

// stuckRollout fails unless rollout.sh gives up after that many seconds.
func stuckRollout(seconds int) string {
	return fails(fmt.Sprintf("WAIT=%d %s", seconds, rollOut()), "no progress")
}

func scaleTo(replicas int) string { return fmt.Sprintln("kubectl scale $W --replicas", replicas) }

// deletePods does not wait, because kubectl can hang if a StatefulSet has reused the name.
func deletePods(pods []corev1.Pod, flags string) string {
	for _, p := range pods {
		flags += " " + p.Name
	}
	return "kubectl delete pod --wait=false " + flags + "\n"
}

func signalPods(pods []corev1.Pod, signal string) (script string) {
	for _, p := range pods {
		script += fmt.Sprintln("ctr -n k8s.io task kill --all --signal", signal, path.Base(p.Status.ContainerStatuses[0].ContainerID))
	}
	return script
}

// losePods removes pods without a graceful stop. A forced deletion alone still sends SIGTERM.
func losePods(pods []corev1.Pod) string {
	return signalPods(pods, "SIGSTOP") + deletePods(pods, "--force") + "{ " + signalPods(pods, "SIGKILL") + "} || true\n"
}

func evict(p corev1.Pod) string {
	return fmt.Sprintf(`echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}}' |
		kubectl create --raw /api/v1/namespaces/%s/pods/%[1]s/eviction -f -`+"\n", p.Name, p.Namespace)
}
