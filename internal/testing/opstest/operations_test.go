package opstest

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// operation is something that happens to a working deployment. It happens on Kubernetes unless its
// name begins with "compose".
type operation struct {
	name     string
	replicas int // at its start
	// The most seconds without work, for each kind of replica.
	ephemeral, persistent int
	steps                 []step
}

// skip is the bound of an operation that does not apply.
const skip = -1

// The bound of a restart is at most 15 s above the longest time that release 0.3.0 takes. A cluster
// that returns beside a new one, and wins against it, waits for the grant delay.
// A recovery needs lookups that succeed, so its bounds include the time until dnsUp. Each change of
// leader in a rollout restarts its minute without grants.
var operations = []operation{
	{"compose/first start", 0, 45, 15, []step{add(3)}},
	{"compose/restart", 3, 16, 16, []step{restart}},
	{"compose/restart of the only replica", 1, 15, 15, []step{restart}},
	{"compose/restart of two replicas", 2, 16, 16, []step{restart}},
	{"compose/restart of seven replicas", 3, 16, 16, []step{add(4), wait(60), restart}},
	{"compose/restart twice", 3, 30, 30, []step{restart, wait(2), restart}},
	{"compose/stop and start", 3, 15, 15, []step{stop(), startAfter(60)}},
	{"compose/stop, and start the last replica late", 3, 15, 15, []step{add(2), wait(60), stop(0, 1, 2, 3), stop(4), start(0, 1, 2, 3), wait(20), measure, start(4)}},
	{"compose/stop and start after a missed removal", 3, 15, skip, []step{kill(0), add(1), wait(120), stop(1, 2, 3), startAfter(60)}},
	{"compose/stop and start beside a new cluster", 3, 50, skip, []step{losesState, stop(), add(3), awaitWork, measure, start(0, 1, 2)}},
	{"compose/down and up", 3, 45, skip, []step{losesState, remove(), add(3)}},
	{"compose/stop and start after a kill", 3, 15, 15, []step{kill(0), wait(20), stop(1, 2), startAfter(60)}},
	{"compose/stop and start after a recovery", 3, 15, skip, []step{losesState, kill(0, 1), add(1), wait(15), awaitWork, wait(5), stop(3), stop(2), startAfter(5)}},
	{"compose/only the replaced containers start", 3, 26, skip, []step{losesState, kill(0, 1), add(1), wait(15), awaitWork, wait(5), powerOff(2, 3), wait(60), measure, start(0, 1)}},
	{"compose/rollout", 3, 2, 2, []step{rollout}},
	{"compose/short power failure", 3, 26, 26, []step{rolledOut, powerOff(), startAfter(5)}},
	{"compose/power failure", 3, 26, 26, []step{powerFailure}},
	{"compose/power failure after a rollout", 3, 26, 26, []step{rolledOut, powerFailure}},
	{"compose/power failure of the only replica", 1, 25, 25, []step{rolledOut, powerFailure}},
	{"compose/power failure, then a restart", 3, 27, 27, []step{rolledOut, powerFailure, wait(30), restart}},
	{"compose/power failure, then a late restart", 3, 27, 27, []step{rolledOut, powerFailure, wait(80), restart}},
	{"compose/power failure, then one crash loop", 3, 26, 28, []step{rolledOut, powerFailure, keepCrashing(3*sec, 0)}},
	{"compose/suspend", 3, 15, 15, []step{suspendHost}},
	{"compose/pause", 3, 15, 15, []step{pauseAll}},
	{"kubernetes/first start", 0, 55, 15, []step{add(3)}},
	{"kubernetes/first start, then an unstarted pod", 0, 55, 15, []step{add(3), wait(10), unstartedPod}},
	{"kubernetes/first start with one crash loop", 0, 55, 15, []step{add(3), keepCrashing(5*sec, 2)}},
	{"kubernetes/rollout", 3, 2, 2, []step{rollout}},
	{"kubernetes/a second deploy while a pod starts", 3, skip, 2, []step{replacePod(1), wait(10), replacePod(2), wait(60)}},
	{"kubernetes/a second deploy while a pod stops", 3, skip, 2, []step{replacePod(1), replacePod(2), wait(60)}},
	{"kubernetes/rollback of a crash loop", 3, 45, skip, []step{rolledOut, keepCrashing(45 * sec), wait(300), measure, rollout}},
	{"kubernetes/power failure", 3, 26, 26, []step{rolledOut, powerFailure}},
	{"kubernetes/all crash", 3, 18, 18, []step{crash()}},
	{"kubernetes/all crash for 40 s", 3, 15, 15, []step{rolledOut, kill(), wait(40), measure, start()}},
	{"kubernetes/all crash repeatedly", 3, 126, 125, []step{rolledOut, runOutOfMemory}},
	{"kubernetes/two crash beside a crash loop", 3, 18, 18, []step{rolledOut, keepCrashing(20*sec, 0), wait(200), measure, crash(1, 2)}},
	{"kubernetes/all crash beside an unstarted pod", 3, 18, 18, []step{unstartedPod, crash(0, 1, 2)}},
	{"kubernetes/two crash beside an unstarted pod", 3, 19, 19, []step{unstartedPod, crash(0, 1)}},
	{"kubernetes/the only replica crashes beside an unstarted pod", 1, 18, 18, []step{unstartedPod, crash(0)}},
	{"kubernetes/one crashes beside a dead host", 3, 18, 17, []step{powerOff(0), wait(60), measure, crash(1)}},
	{"kubernetes/two crash beside a dead host", 3, 18, 18, []step{powerOff(0), wait(60), measure, crash(1, 2)}},
	{"kubernetes/all crash beside a replaced dead host", 3, 18, skip, []step{powerOff(0), wait(300), add(1), wait(100), measure, crash(1, 2, 3)}},
	{"kubernetes/scale up and down", 1, 2, skip, []step{add(2), wait(100), removeAnyTwo}},
	{"kubernetes/scale up and down at once", 1, 2, skip, []step{add(2), wait(2), remove(1, 2)}},
	{"kubernetes/scale down twice", 3, 2, skip, []step{remove(0, 1), wait(60), add(2), wait(60), remove(0, 1)}},
	{"kubernetes/scale down, lose the host, scale up", 3, 55, skip, []step{losesState, remove(0, 1), wait(60), powerOff(0), unlist(0), add(1), wait(60), measure, add(2)}},
	{"kubernetes/eviction of the only replica", 1, 145, skip, []step{losesState, evict, wait(8), add(1)}},
	{"kubernetes/eviction with an early replacement", 1, 2, skip, []step{losesState, evict, wait(2), add(1)}},
	{"kubernetes/the only replica is lost during its handover", 1, 390, skip, []step{losesState, add(1), wait(1), powerOff(0), unlist(0)}},
	{"kubernetes/the leader's host dies", 3, 15, 15, []step{loseLeaderHost}},
	{"kubernetes/the leader's link degrades", 3, 5, 5, []step{degradeLeaderLink}},
	{"kubernetes/two hosts are replaced", 3, 180, skip, []step{loseTwoHosts, add(2)}},
	{"kubernetes/two hosts are not replaced", 3, 390, skip, []step{loseTwoHosts}},
	{"kubernetes/two hosts are replaced, then a scale-up", 3, 300, skip, []step{loseTwoHosts, add(2), wait(60), add(1), wait(60), add(1)}},
	{"kubernetes/two hosts are replaced, then a rollout", 3, 400, skip, []step{loseTwoHosts, add(2), wait(30), rollout}},
	{"kubernetes/two hosts are replaced, then an eviction", 3, 180, skip, []step{losesState, loseTwoHosts, add(2), wait(30), evict, add(1)}},
	{"lossy DNS/first start", 0, 62, 17, []step{loseLookups(10), add(3)}},
	{"lossy DNS/power failure at 3%", 3, 26, 26, []step{loseLookups(3), rolledOut, powerFailure}},
	{"lossy DNS/power failure at 10%", 3, 27, 26, []step{loseLookups(10), rolledOut, powerFailure}},
	{"lossy DNS/two hosts are replaced at 1%", 3, 270, skip, []step{loseLookups(1), loseTwoHosts, add(2), wait(120), dnsUp}},
	{"lossy DNS/two hosts are replaced at 3%", 3, 270, skip, []step{loseLookups(3), loseTwoHosts, add(2), wait(120), dnsUp}},
	{"lossy DNS/two hosts are replaced at 10%", 3, 270, skip, []step{loseLookups(10), loseTwoHosts, add(2), wait(120), dnsUp}},
	{"slow DNS/first start", 0, 71, 31, []step{loseLookups(100), add(3)}},
	{"slow DNS/all crash", 3, 21, 21, []step{loseLookups(100), crash()}},
	{"slow DNS/two hosts are replaced", 3, 270, skip, []step{loseLookups(100), loseTwoHosts, add(2), wait(120), dnsUp}},
	{"no DNS/nothing else", 3, 0, 0, []step{dnsDown, wait(120)}},
	{"no DNS/the leader crashes", 3, 16, 16, []step{dnsDown, crashLeader(0)}},
	{"no DNS/the leader of two crashes", 2, 16, 20, []step{dnsDown, crashLeader(0)}},
	{"no DNS/two crash", 3, 20, 16, []step{dnsDown, crashLeader(1)}},
	{"no DNS/the only replica crashes", 1, 22, 22, []step{dnsDown, crash()}},
	{"no DNS/all crash", 3, 22, 22, []step{dnsDown, crash()}},
	{"no DNS/all crash beside a dead host", 3, 21, 21, []step{powerOff(0), dnsDown, measure, crash(1, 2)}},
	{"no DNS/all crash before it returns", 3, 21, 21, []step{rolledOut, dnsDown, crash(), wait(30), dnsUp}},
}

// shortOperations run with -short.
var shortOperations = []string{
	"compose/restart",
	"compose/power failure after a rollout",
	"kubernetes/first start, then an unstarted pod",
	"kubernetes/all crash beside an unstarted pod",
}

// TestOperations runs each operation in a bubble. With -v it prints the times without work.
func TestOperations(t *testing.T) {
	for _, op := range operations {
		for kind, bound := range map[string]int{"ephemeral": op.ephemeral, "persistent": op.persistent} {
			if bound == skip || testing.Short() && !slices.Contains(shortOperations, op.name) {
				continue
			}
			t.Run(op.name+"/"+kind, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					idle := op.run(t, kind == "persistent").Round(sec)
					if t.Logf("%s: %.0f s without work", t.Name(), idle.Seconds()); idle > time.Duration(bound)*sec {
						t.Errorf("want at most %d s", bound)
					}
				})
			})
		}
	}
}

// run returns the time without work, once the work runs and every running replica is ready.
func (op operation) run(t *testing.T, persistent bool) time.Duration {
	d := newDeployment(t, strings.HasPrefix(op.name, "compose"), persistent, cmp.Or(op.replicas, 3))
	defer d.close()
	if op.replicas > 0 {
		d.add(op.replicas)
		awaitWork(d)
		time.Sleep(15 * sec)
	}
	d.installed.Store(true)
	measure(d)
	for _, step := range op.steps {
		step(d)
	}
	time.Sleep(15 * sec) // the work may yet lose its lease
	awaitWork(d)
	d.await("readiness", func() bool {
		return !slices.ContainsFunc(d.all(), func(i int) bool { return d.Running(i) && !d.ready(i) })
	})
	return d.work.resetIdle()
}
