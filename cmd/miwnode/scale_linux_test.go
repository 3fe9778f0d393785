package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/wire"
)

// writeGroup writes a group file in which count workloads run the script. The script can block
// without a child process by reading the FIFO "idle".
func (c *commandLine) writeGroup(count int, script string) string {
	c.t.Helper()
	if err := syscall.Mkfifo(c.path("idle"), 0o600); err != nil {
		c.t.Fatal(err)
	}
	text := "group: g\nassigner: primary\nworkloads:\n"
	for i := range count {
		text += fmt.Sprintf("  - {key: w%d, run: [sh, -c, %q]}\n", i, script)
	}
	return c.write("g.yaml", text)
}

// words returns the words of a file, which need not exist.
func (c *commandLine) words(name string) []string {
	b, _ := os.ReadFile(c.path(name))
	return strings.Fields(string(b))
}

// One node starts 1,000 commands under one guard. When it hangs, each runs its SIGTERM handler,
// and none is alive once the cluster has ended the leases.
func TestProcess_ThousandCommands(t *testing.T) {
	const count = 1000
	c := newCLI(t)
	file := c.writeGroup(count, `trap 'echo $$ >>term' TERM; echo $$ >>up; while :; do read x <>idle; done`)
	addrs := clusterAddrs(t, 2)
	args := []string{"--bind", addrs[1], "--join", addrs[0], "--voters", "1"}
	if !soak.Enabled() { // the defaults need a machine that is otherwise idle
		args = append(args, "--stop-budget", "3s", "--margin", "2s")
	}
	voter := c.startNode("voter", "--bind", addrs[0], "--voters", "1")
	n := c.startNode("n", append(args, "--group", file)...)
	eventually(t, "all commands run", func() bool { return len(c.words("up")) >= count })

	n.signal(syscall.SIGSTOP)
	eventually(t, "the leases have ended", func() bool {
		var l wire.Leases
		voter.get("/v1/leases?key=g/w0", &l)
		return len(l.Leases) == 0 || l.Leases[0].Holder == nil
	})
	alive := 0
	for _, pid := range c.words("up") {
		if stat, err := os.ReadFile("/proc/" + pid + "/stat"); err == nil && !bytes.Contains(stat, []byte(") Z ")) {
			alive++
		}
	}
	if up, term := len(c.words("up")), len(c.words("term")); up != count || term != count || alive > 0 {
		t.Errorf("%d starts, %d SIGTERM handlers and %d commands that outlived the lease; want %d, %[4]d and 0", up, term, alive, count)
	}
	if strings.Contains(n.text(), "guard process") || strings.Contains(n.text(), "watchdog exited") {
		t.Error("the guard or its watchdog was restarted")
	}
	n.signal(syscall.SIGKILL)
}

// A program that a script starts without exec gets the whole drain timeout.
func TestStart_DrainsChildOfScript(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("program", `trap 'sleep 0.5 && echo finished; exit' TERM; sleep 0.02; echo began; while :; do sleep 0.02; done`)
	c.write("start.sh", "sh program\necho the script went on\n")
	n := c.startNode("a", "--bind", "127.0.0.1:0", "--stop-budget", "100ms", "--singleton", "s=sh start.sh")
	n.says("msg=began")
	n.signal(syscall.SIGTERM)
	n.ends(0)
	n.says("msg=finished")
}

// BenchmarkDrain moves 100 commands from one of three nodes to another. It compares the time from the
// request until all run on the other node with the time to start as many directly.
func BenchmarkDrain(b *testing.B) {
	const count = 100
	const script = `echo $$ >up; read x <>idle`
	c := newCLI(b)
	file := c.writeGroup(count, script)
	if err := syscall.Mkfifo(c.path("up"), 0o600); err != nil {
		b.Fatal(err)
	}
	up, err := os.OpenFile(c.path("up"), os.O_RDWR, 0)
	if err != nil {
		b.Fatal(err)
	}
	defer up.Close()
	untilAllRun := func(start func()) time.Duration {
		began := time.Now()
		up.SetReadDeadline(began.Add(limit))
		start()
		for buf, lines := make([]byte, 4096), 0; lines < count; {
			n, err := up.Read(buf)
			if err != nil {
				b.Fatal(err)
			}
			lines += bytes.Count(buf[:n], []byte("\n"))
		}
		return time.Since(began)
	}

	nodes := c.startCluster(3, "--group", file)
	settle := func() (instance string) {
		eventually(b, "one node runs all commands", func() bool {
			owners := nodes[0].owners("g")
			return owners["w0"] != "" && spread(owners)[owners["w0"]] == count
		})
		var l wire.Leases
		nodes[0].get("/v1/leases?key=g/w0", &l)
		for buf := make([]byte, 4096); ; { // discard the reports of earlier starts
			up.SetReadDeadline(time.Now().Add(time.Second))
			if _, err := up.Read(buf); err != nil {
				return l.Leases[0].Holder.InstanceID
			}
		}
	}
	var direct, drained time.Duration
	for b.Loop() {
		owner := settle()
		var started []*exec.Cmd
		direct += untilAllRun(func() {
			for range count {
				cmd := exec.Command("sh", "-c", script)
				cmd.Dir = c.dir
				if err := cmd.Start(); err != nil {
					b.Fatal(err)
				}
				started = append(started, cmd)
			}
		})
		for _, cmd := range started {
			cmd.Process.Kill()
			cmd.Wait()
		}
		mark := func(verb string) {
			if _, err := nodes[0].client().Do(b.Context(), admin.Request{Method: "POST", Path: "/v1/instances/" + owner + "/" + verb}, nil); err != nil {
				b.Fatal(err)
			}
		}
		drained += untilAllRun(func() { mark("drain") })
		mark("undrain")
		settle()
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(direct.Milliseconds())/float64(b.N), "ms/direct")
	b.ReportMetric(float64(drained.Milliseconds())/float64(b.N), "ms/drain")
	b.ReportMetric(float64(drained)/float64(direct), "drain/direct")
}
