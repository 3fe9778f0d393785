package localcluster

import (
	"bufio"
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"
)

// startShell starts a script and waits for its first line of output.
func startShell(t *testing.T, script string) *Process {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	cmd := exec.Command("sh", "-c", script)
	cmd.Stdout = w
	p, err := Start(cmd)
	w.Close()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	if _, err := bufio.NewReader(r).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	return p
}

func TestStop(t *testing.T) {
	p := startShell(t, "echo; exec sleep 600")
	if children := Children(os.Getpid()); !slices.Contains(children, p.PID()) {
		t.Errorf("the children are %v, want %d among them", children, p.PID())
	}
	if err := Stop(time.Minute, p); err != nil || p.Cmd.ProcessState.String() != "signal: terminated" {
		t.Errorf("got %v and %v, want an exit by SIGTERM", err, p.Cmd.ProcessState)
	}
	p = startShell(t, "trap '' TERM; echo; exec sleep 600")
	if err := Stop(time.Millisecond, p); err == nil || p.Cmd.ProcessState.String() != "signal: killed" {
		t.Errorf("got %v and %v, want an error and an exit by SIGKILL", err, p.Cmd.ProcessState)
	}
}

func TestRetry_EndsWithProcess(t *testing.T) {
	ctx, cancel := startShell(t, "echo; exit 3").WhileRunning(t.Context())
	defer cancel()
	err := Retry(ctx, func(context.Context) error { return errors.New("not ready") })
	if want := "the process ended with exit status 3: not ready"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestFreeAddrs_SkipsUsedPorts(t *testing.T) {
	tried := portsTried.Load()
	used, err := FreeAddrs(2)
	if err != nil {
		t.Fatal(err)
	}
	tcp, err1 := net.Listen("tcp", used[0])
	udp, err2 := net.ListenPacket("udp", used[1])
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	defer udp.Close()
	portsTried.Store(tried) // try the same ports again
	addrs, err := FreeAddrs(2)
	if err != nil || len(addrs) != 2 || addrs[0] == addrs[1] || slices.Contains(addrs, used[0]) || slices.Contains(addrs, used[1]) {
		t.Errorf("got %v, %v while %v are in use", addrs, err, used)
	}
}

func TestCPUTime(t *testing.T) {
	self := []int{os.Getpid()}
	before, err1 := cpuTime(self)
	rss, err2 := ResidentMB(self[0])
	after, err3 := cpuTime(self)
	if err := errors.Join(err1, err2, err3); err != nil || before <= 0 || after < before || rss <= 0 {
		t.Errorf("CPU time is %v and then %v, memory is %v MB, error is %v", before, after, rss, err)
	}
}
