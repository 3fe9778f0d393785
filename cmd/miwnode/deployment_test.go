package main

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/internal/wire"
)

// deployment starts and stops replicas as an orchestrator does. Every replica has
// the same flags and a new ID, port and data directory. Together they run two
// singletons, a group and an uploaded worker, while a client writes.
type deployment struct {
	*commandLine
	flags    []string
	host     string
	launched int
	addrs    map[*nodeProcess]string
	replicas []*nodeProcess // not told to stop, oldest first

	leaseKeys   map[string]string // of each piece of work, by name
	cluster     wire.Status       // when the work was set up
	writer      *fencedWriter
	stopWriting func()
}

// workScript logs each run to the file that its argument names. The kernel holds
// the lock until the process is dead, so an overlap cannot go unseen.
const workScript = `#!/bin/sh
exec 9>>"$1"
flock -n 9 || echo overlap >&9
echo "$MIW_TOKEN $$" >&9
exec sleep 100000
`

func newDeployment(t *testing.T, flags ...string) *deployment {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("commands need Linux")
	}
	d := &deployment{commandLine: newCLI(t), host: localcluster.PrivateHost(), addrs: map[*nodeProcess]string{}, leaseKeys: map[string]string{}}
	script := d.write("work.sh", workScript)
	d.flags = append([]string{"--bootstrap-expect", "3", "--group", d.path("group.yaml")}, flags...)
	for _, name := range []string{"mailer", "sweeper"} {
		d.leaseKeys[name] = name
		d.flags = append(d.flags, "--singleton", fmt.Sprintf("%s=sh %q %q", name, script, d.runsFile(name)))
	}
	group := "group: shards\nassigner: sticky\nworkloads:\n"
	for _, name := range []string{"a", "b", "c"} {
		d.leaseKeys[name] = "shards/" + name
		group += fmt.Sprintf("  - {key: %s, run: [sh, %q, %q]}\n", name, script, d.runsFile(name))
	}
	d.write("group.yaml", group)
	return d
}

func (d *deployment) runsFile(name string) string { return d.path(name + ".runs") }

// add starts n replicas at once and waits for /readyz. Their --join addresses are
// what a DNS name would resolve to: every replica that has not exited.
func (d *deployment) add(n int) []*nodeProcess {
	d.t.Helper()
	var join, binds []string
	for p, addr := range d.addrs {
		if !p.exited() {
			join = append(join, "--join", addr)
		}
	}
	for i := range n {
		binds = append(binds, fmt.Sprintf("%s:%d", d.host, 20001+d.launched+i))
		join = append(join, "--join", binds[i])
	}
	var added []*nodeProcess
	for _, bind := range binds {
		d.launched++
		name := fmt.Sprint("n", d.launched)
		p := d.launchNode(name, slices.Concat([]string{"--id", name, "--bind", bind}, join, d.flags)...)
		d.addrs[p] = bind
		added = append(added, p)
	}
	d.admit(added)
	return added
}

// restart starts stopped replicas on their data directories and waits for /readyz.
func (d *deployment) restart(replicas ...*nodeProcess) {
	d.t.Helper()
	for _, p := range replicas {
		p.again()
	}
	d.admit(replicas)
}

func (d *deployment) admit(replicas []*nodeProcess) {
	d.t.Helper()
	d.t.Cleanup(d.kill) // before the cleanups of the processes
	for _, p := range replicas {
		p.ready()
	}
	d.route(slices.Concat(d.replicas, replicas))
}

// kill ends the test's processes. Without a quorum, a stopping node or the guard
// of a killed one would spend seconds trying to close its session.
func (d *deployment) kill() {
	if d.writer != nil {
		d.stopWriting()
	}
	for p := range d.addrs {
		if p.exited() {
			continue
		}
		guards := guardsOf(p.cmd.Process.Pid)
		_ = p.cmd.Process.Kill()
		for _, pid := range guards {
			sysproc.Kill(pid)
		}
		<-p.done
	}
}

// route sends the client's requests to these replicas.
func (d *deployment) route(replicas []*nodeProcess) {
	d.replicas = replicas
	if d.writer != nil && len(replicas) > 0 {
		d.writer.use(replicas)
	}
}

// stop signals replicas at once. wait waits for their exit, which must be clean after SIGTERM.
func (d *deployment) stop(s syscall.Signal, replicas ...*nodeProcess) (wait func()) {
	d.t.Helper()
	for _, p := range replicas {
		p.signal(s)
	}
	d.route(slices.DeleteFunc(slices.Clone(d.replicas), func(p *nodeProcess) bool { return slices.Contains(replicas, p) }))
	return func() {
		d.t.Helper()
		for _, p := range replicas {
			p.ends(map[syscall.Signal]int{syscall.SIGTERM: 0, syscall.SIGKILL: -1}[s])
		}
	}
}

func (p *running) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// begin starts a cluster of three, uploads the worker and starts the client.
func (d *deployment) begin() {
	d.t.Helper()
	first := d.add(3)[0]
	var code wire.Artifact
	if _, err := first.client().Do(d.t.Context(), admin.Request{Method: "PUT", Path: "/v1/artifacts", Body: strings.NewReader(workScript)}, &code); err != nil {
		d.t.Fatal(err)
	}
	first.commandLine.run("worker", "create", "worker", "--runtime", "exec", "--source", "sha256:"+code.SHA256, "--arg", d.runsFile("worker"), "--start").ends(0)
	d.leaseKeys["worker"] = "workers/" + first.workerNamed("worker").WorkerID
	d.cluster = first.status()
	d.writer = newFencedWriter(d.t, d.replicas)
	d.stopWriting = d.writer.start()
	d.awaitWork()
}

// workRun is one start of a piece of work.
type workRun struct {
	token uint64
	pid   int
}

// runs returns the runs of a piece of work, and fails unless they were disjoint
// and their tokens grew.
func (d *deployment) runs(name string) (runs []workRun) {
	d.t.Helper()
	b, _ := os.ReadFile(d.runsFile(name)) // absent before the first run
	for line := range strings.Lines(string(b)) {
		var r workRun
		if _, err := fmt.Sscan(line, &r.token, &r.pid); err != nil {
			d.t.Fatalf("%s ran twice at once:\n%s", name, b)
		}
		if len(runs) > 0 && r.token <= runs[len(runs)-1].token {
			d.t.Fatalf("the token of %s did not grow:\n%s", name, b)
		}
		runs = append(runs, r)
	}
	return runs
}

// awaitWork waits until a write succeeds and all work runs on current replicas.
func (d *deployment) awaitWork() {
	d.t.Helper()
	d.writer.awaitCount(2) // the first may have begun earlier
	for name, key := range d.leaseKeys {
		eventually(d.t, name+" runs", func() bool {
			holder, token := d.replicas[0].holder(key)
			runs := d.runs(name)
			return slices.Contains(ids(d.replicas), holder) && len(runs) > 0 && runs[len(runs)-1].token == token && !gone(runs[len(runs)-1].pid)
		})
	}
}

// awaitVoters waits until every replica sees exactly these voters.
func (d *deployment) awaitVoters(want []*nodeProcess) {
	d.t.Helper()
	for _, p := range d.replicas {
		eventually(d.t, fmt.Sprintf("%s sees the voters %v", id(p), ids(want)), func() bool {
			return slices.Equal(p.voters(), ids(want))
		})
	}
}

// verify stops the client and checks that the cluster is still the one that begin
// started, and that every replica has each acknowledged write exactly once.
func (d *deployment) verify() {
	d.t.Helper()
	d.awaitWork()
	d.stopWriting()
	for _, p := range d.replicas {
		var jobs wire.Jobs
		p.get("/v1/jobs?key=held&consistency=linearizable", &jobs)
		if want := d.writer.writes.Load(); len(jobs.Jobs) != 1 || jobs.Jobs[0].Total != want {
			d.t.Errorf("%s has %+v, want %d writes", id(p), jobs.Jobs, want)
		}
		if _, token := p.holder("held"); token != d.writer.lease.Token {
			d.t.Errorf("%s has the client's lease under token %d, want %d", id(p), token, d.writer.lease.Token)
		}
		if s := p.status(); s.ClusterID != d.cluster.ClusterID || s.Generation != d.cluster.Generation {
			d.t.Errorf("%s is in cluster %s generation %d, want %s generation %d", id(p), s.ClusterID, s.Generation, d.cluster.ClusterID, d.cluster.Generation)
		}
	}
	runs := 0
	for name := range d.leaseKeys {
		runs += len(d.runs(name))
	}
	d.t.Logf("%d replicas, %d runs, %d writes, slowest write %v", d.launched, runs, d.writer.writes.Load(), d.writer.slowest.Round(time.Millisecond))
}

// voters returns the sorted IDs of the voters that the node knows.
func (n *nodeProcess) voters() (voters []string) {
	n.t.Helper()
	var all wire.Members
	n.get("/v1/members", &all)
	for _, m := range all.Members {
		if m.Voter {
			voters = append(voters, m.NodeID)
		}
	}
	return voters
}

// ids returns the sorted IDs of nodes.
func ids(nodes []*nodeProcess) (all []string) {
	for _, n := range nodes {
		all = append(all, id(n))
	}
	slices.Sort(all)
	return all
}

func (n *nodeProcess) status() (s wire.Status) {
	n.t.Helper()
	n.get("/v1/status", &s)
	return s
}
