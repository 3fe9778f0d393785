//go:build e2e

package deploy

import (
	"fmt"
	"regexp"
	"strings"
)

// useRelease makes the namespace's cluster a release of the chart. Its image has none of the
// variables of the miwnode image.
func (n *namespace) useRelease(release string) {
	n.release = release
	run(n.t, nil, "cp", "-r", "helm", n.dir+"/deploy")
	write(n.t, n.dir+"/values.yaml", fmt.Sprintf(`
image: {repository: %s, tag: bare}
persistence: {enabled: %t}
resources: {requests: {cpu: 10m}}
env: [{name: MIW_LOG_FORMAT, value: json}, {name: MIW_LOG_LEVEL, value: debug}]`, n.host.image, n.persistent()))
}

// helm returns the commands under a heading of the chart's README, with further flags for the last.
func (n *namespace) helm(heading, flags string) string {
	script := strings.Join(documented(n.t, "../deploy/"+chart+"/README.md", heading), "")
	return strings.TrimSpace(strings.ReplaceAll(script, "shop", n.release)) + " " + flags + "\n"
}

func replicasFlag(replicas int) string {
	return fmt.Sprintf("--set replicas=%d,confirmReplicas=%[1]d", replicas)
}

func (n *namespace) installRelease(replicas int) {
	n.startRelease(replicas, n.helm("Install", replicasFlag(replicas)))
}

// startRelease runs a script that installs the release, and takes the runbook's variables from its notes.
func (n *namespace) startRelease(replicas int, script string) {
	n.t.Helper()
	notes := n.sh(script)
	variables := regexp.MustCompile(`(?m)^ +NAME=(\S+)\n +W=\S+\n +PODS=\S+`).FindStringSubmatch(notes)
	if variables == nil {
		n.t.Fatalf("no variables in the notes:\n%s", notes)
	}
	n.variables, n.workload = variables[0]+"\n", variables[1]
	if err := checkReady(n.pods(), replicas); err != nil {
		n.t.Errorf("helm install --wait has returned, but %v", err)
	}
	n.awaitSettled(replicas)
	n.awaitAvailable(replicas)
}

func testHelm(n *namespace) {
	n.useRelease("shop")
	n.install(3)
	checkState := n.keepsState()
	n.handover("upgrade", 3, n.helm("Upgrade", "--set image.tag=next"))
	n.checkImages("next")
	n.handover("rollback", 3, n.helm("Roll back", ""))
	n.checkImages("bare")

	for _, change := range []string{fmt.Sprint("persistence.enabled=", !n.persistent()), "fullnameOverride=other"} {
		n.sh(fails(n.helm("Upgrade", "--set "+change), "a second cluster"))
	}

	n.sh(fails(n.helm("Upgrade", "--set image.tag=crash --timeout 80s"), "UPGRADE FAILED"))
	n.awaitCrashes()
	n.awaitWork()
	n.step("rollback of a broken release", 3, n.helm("Roll back", ""))
	n.checkImages("bare")
	checkState()

	if n.persistent() {
		n.step("uninstall", 0, "helm uninstall shop --wait")
		n.step("install again", 3, n.documented("Helm"))
		checkState()
	}
}

func testHelmScale(n *namespace) {
	n.useRelease("shop")
	n.install(3)
	checkState := n.keepsState()
	scale := func(replicas int, flags string) string {
		return n.helm("Upgrade", replicasFlag(replicas)+" --set minReadySeconds=5 "+flags)
	}
	n.handover("3 to 7", 7, scale(7, ""))
	n.awaitAvailable(7)
	n.handover("7 to 3 with a new image", 3, scale(3, "--set image.tag=next"))
	n.handover("3 to 5 with a new image", 5, scale(5, ""))
	n.handover("5 to 3", 3, scale(3, ""))
	if n.persistent() {
		n.sh(fails(n.helm("Upgrade", "--set replicas=1"), "confirmReplicas=1"))
		n.step("3 to 1", 1, n.documented("Scaling below three")+scale(1, ""))
	} else {
		n.handover("3 to 1", 1, scale(1, ""))
	}
	n.handover("1 to 3", 3, scale(3, "--set confirmReplicas=1 --force-conflicts"))
	if n.persistent() {
		n.sh(fails(scale(1, ""), "left over"))
		n.awaitAvailable(3)
		n.handover("OnDelete", 3, scale(3, "--set updateStrategy.type=OnDelete,image.tag=next"))
		n.checkImages("bare")
		n.handover("rollout.sh", 3, rollOut())
		n.checkImages("next")
	}
	checkState()
}

// testTwoReleases installs two releases beside the plain manifest, all with one secret.
func testTwoReleases(plain *namespace) {
	plain.install(3)
	clusters := map[string]bool{plain.clusterID(): true}
	var last *namespace
	for _, release := range []string{"shop", "mail"} {
		last = new(*plain)
		last.useRelease(release)
		last.t.Cleanup(last.close)
		last.startRelease(2, strings.ReplaceAll(strings.TrimSpace(last.documented("Helm")), "shop", release)+" "+replicasFlag(2))
		clusters[last.clusterID()] = true
	}
	last.handover("2 to 3", 3, last.helm("Upgrade", ""))
	if plain.awaitSettled(3); len(clusters) != 3 {
		plain.t.Errorf("the clusters are %v, want three", clusters)
	}
}

// testHelmUpgrade upgrades the chart and the program of the last release, and rolls back.
func testHelmUpgrade(n *namespace) {
	n.useRelease("shop")
	run(n.t, nil, "sh", "-c", `rm -r "$1/deploy/helm" && git -C .. archive "$0" deploy/helm | tar -x -C "$1"`, lastRelease(n.t), n.dir)
	n.startRelease(3, n.helm("Install", "--set image.tag=released"))
	checkState := n.keepsState()
	run(n.t, nil, "rm", "-r", n.dir+"/deploy/helm")
	n.useRelease("shop")
	n.handover("upgrade", 3, n.helm("Upgrade", ""))
	n.checkImages("bare")
	n.handover("rollback", 3, n.helm("Roll back", ""))
	n.checkImages("released")
	checkState()
}

// testOwnChart adds the lines of docs/kubernetes.md to a chart from helm create, whose pods are running.
func testOwnChart(n *namespace) {
	n.workload, n.variables = "shop", "W="+n.kind+"/shop\n"
	deploy := func(tag string) string {
		return fmt.Sprintf("helm upgrade --install shop ./shop --wait --set podSecurityContext.runAsUser=65532,image.repository=%s,image.tag=%s ", n.host.image, tag)
	}
	dir := createChart(n.t, n.dir)
	n.sh(deploy("pause") + "--set replicaCount=3,livenessProbe=null,readinessProbe=null")
	if !n.persistent() {
		defer n.watchReadyPods(3)()
	}
	addMiwnode(n.t, dir, n.kind)
	workload := dir + "/templates/deployment.yaml"
	write(n.t, workload, replace(n.t, read(n.t, workload), "env:\n", testVariables))
	n.step("add miwnode", 3, n.documented("Secret")+deploy("bare"))
	n.awaitAvailable(3)
	checkState := n.keepsState()
	n.handover("upgrade", 3, deploy("next"))
	n.checkImages("next")
	checkState()
}

func testHelmTakeover(n *namespace) {
	n.installReleased(clientSide)
	checkState := n.keepsState()
	n.useRelease("miwnode")
	n.handover("takeover", 3, n.helm("Take over a plain manifest", ""))
	n.checkImages("bare")
	checkState()
}
