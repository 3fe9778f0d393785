package browsertest

import (
	"bufio"
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/wire"
)

const (
	adminToken  = "admin-0123456789abcdef"
	readToken   = "read-0123456789abcdef"
	clientToken = "client-0123456789abcdef"
)

var binary string

func TestMain(m *testing.M) {
	flag.Parse()
	os.Setenv("TZ", "UTC") // the crontabs have no CRON_TZ
	dir, err := os.MkdirTemp("", "browsertest")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	binary = filepath.Join(dir, "miwnode")
	build := exec.Command("go", "build", "-o", binary, "./cmd/miwnode")
	build.Dir = "../../.."
	if out, err := build.CombinedOutput(); err != nil {
		log.Panicf("build miwnode: %v\n%s", err, out)
	}
	defer startBrowser()()
	m.Run()
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually calls try until it succeeds.
func eventually(t testing.TB, try func() error) {
	t.Helper()
	for limit, tick := time.After(time.Minute), time.Tick(50*time.Millisecond); ; {
		err := try()
		if err == nil {
			return
		}
		select {
		case <-tick:
		case <-limit:
			t.Fatal(err)
		}
	}
}

// cluster is three node processes on a loopback address of their own.
type cluster struct {
	t     testing.TB
	dir   string
	ip    string
	flags []string
	nodes map[string]*exec.Cmd // the running ones
}

var nodeIDs = []string{"node-1", "node-2", "node-3"}

// sampleWork returns the flags for a singleton, a group and two schedules.
func sampleWork(t testing.TB) []string {
	dir := t.TempDir()
	group := "group: shards\nworkloads:\n"
	for _, key := range []string{"eu-1", "eu-2", "eu-3", "us-1", "us-2", "us-3"} {
		group += fmt.Sprintf("  - {key: %s, run: [sleep, \"3600\"]}\n", key)
	}
	crontab := "# name: nightly-report\n0 0 29 2 * true\n# name: sync-accounts\n@every 2s true\n"
	check(t, os.WriteFile(filepath.Join(dir, "group"), []byte(group), 0o600))
	check(t, os.WriteFile(filepath.Join(dir, "crontab"), []byte(crontab), 0o600))
	return []string{"--singleton", "mailer=sleep 3600", "--group", filepath.Join(dir, "group"), "--crontab", filepath.Join(dir, "crontab")}
}

func startCluster(t testing.TB, flags ...string) *cluster {
	c := &cluster{t: t, dir: t.TempDir(), ip: localcluster.PrivateHost(), flags: flags, nodes: map[string]*exec.Cmd{}}
	for flag, token := range map[string]string{"api-token-file": adminToken, "api-read-token-file": readToken, "api-client-token-file": clientToken} {
		check(t, os.WriteFile(filepath.Join(c.dir, flag), []byte(token), 0o600))
		c.flags = append(c.flags, "--"+flag, filepath.Join(c.dir, flag))
	}
	t.Cleanup(func() {
		for id := range c.nodes {
			c.stop(id, syscall.SIGKILL)
		}
		for _, id := range nodeIDs {
			if out, _ := os.ReadFile(filepath.Join(c.dir, id+".log")); t.Failed() {
				t.Logf("%s:\n%s", id, out[max(0, len(out)-3000):])
			}
			c.waitForGuard(id)
		}
	})
	c.start(nodeIDs...)
	return c
}

// start starts nodes and waits until they are ready.
func (c *cluster) start(ids ...string) {
	for _, id := range ids {
		n := slices.Index(nodeIDs, id)
		cmd := exec.Command(binary, append([]string{
			"start", "--id", id, "--data-dir", filepath.Join(c.dir, id), "--zone", "zone-" + "abc"[n:n+1], "--bootstrap-expect", "3",
			"--bind", fmt.Sprintf("%s:%d", c.ip, 7401+n), "--join", fmt.Sprintf("%s:%d", c.ip, 7401+(n+1)%3), "--api", strings.TrimPrefix(c.url(id), "http://"),
		}, c.flags...)...)
		out, err := os.OpenFile(filepath.Join(c.dir, id+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		check(c.t, err)
		cmd.Stdout, cmd.Stderr = out, out
		check(c.t, cmd.Start())
		check(c.t, out.Close())
		c.nodes[id] = cmd
	}
	for _, id := range ids {
		eventually(c.t, func() error { return c.try(id, "GET", "/readyz", nil, nil) })
	}
}

func (c *cluster) stop(id string, signal syscall.Signal) {
	check(c.t, c.nodes[id].Process.Signal(signal))
	_ = c.nodes[id].Wait()
	delete(c.nodes, id)
}

// waitForGuard waits until the guard of a killed node has exited, and no longer writes to the
// data directory.
func (c *cluster) waitForGuard(id string) {
	if lock, err := os.Open(filepath.Join(c.dir, id, "guard.lock")); err == nil {
		defer lock.Close()
		eventually(c.t, func() error { return syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) })
	}
}

func (c *cluster) url(id string) string {
	return fmt.Sprintf("http://%s:%d", c.ip, 7481+slices.Index(nodeIDs, id))
}

// other returns a running node that is none of the given ones.
func (c *cluster) other(not ...string) string {
	return nodeIDs[slices.IndexFunc(nodeIDs, func(id string) bool { return c.nodes[id] != nil && !slices.Contains(not, id) })]
}

type object = map[string]any

func (c *cluster) try(id, method, path string, body, out any) error {
	var content io.Reader
	if body != nil {
		encoded, _ := json.Marshal(body)
		content = bytes.NewReader(encoded)
	}
	req, _ := http.NewRequest(method, c.url(id)+path, content)
	req.Header.Set("Authorization", "Bearer "+adminToken)
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode >= 300 {
		return fmt.Errorf("%s %s: %s %s %v", method, path, resp.Status, raw, err)
	}
	if out == nil {
		return nil
	}
	return json.Unmarshal(raw, out)
}

// call calls any running node, until it succeeds.
func call[T any](c *cluster, method, path string, body any) (out T) {
	c.t.Helper()
	eventually(c.t, func() error { return c.try(c.other(), method, path, body, &out) })
	return out
}

// owners maps each held key to its node.
func (c *cluster) owners() map[string]string {
	owners := map[string]string{}
	for _, l := range call[wire.Leases](c, "GET", "/v1/leases?consistency=linearizable", nil).Leases {
		if l.State == "held" && !strings.HasPrefix(l.Key, "miw/") {
			owners[l.Key] = l.Holder.NodeID
		}
	}
	return owners
}

// waitForSampleWork waits until the sample work runs, with its shards spread evenly.
func (c *cluster) waitForSampleWork() {
	c.t.Helper()
	eventually(c.t, func() error {
		var shards, schedules wire.Group
		var mailer wire.Leases
		for path, out := range map[string]any{"groups/shards?": &shards, "groups/schedules?": &schedules, "leases?key=mailer&": &mailer} {
			if err := c.try(c.other(), "GET", "/v1/"+path+"consistency=linearizable", nil, out); err != nil {
				return err
			}
		}
		for _, g := range []wire.Group{shards, schedules} {
			if len(g.Members) != len(c.nodes) || g.Counts["active"] != len(g.Workloads) || g.PlannedInputs != g.Inputs {
				return fmt.Errorf("the group has not settled: %+v", g)
			}
		}
		if slices.ContainsFunc(shards.Members, func(m wire.GroupMember) bool { return m.Workloads != 6/len(c.nodes) }) {
			return fmt.Errorf("the shards are uneven: %+v", shards.Members)
		}
		if len(mailer.Leases) == 0 || mailer.Leases[0].Waiters != len(c.nodes)-1 {
			return fmt.Errorf("the mailer has no standby: %+v", mailer)
		}
		return nil
	})
}

// createWorker creates a worker that runs a shell script, and returns its ID.
func (c *cluster) createWorker(name, script string, fields object) string {
	source := filepath.Join(c.t.TempDir(), "worker.sh")
	check(c.t, os.WriteFile(source, []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	fields["name"], fields["runtime"], fields["source"] = name, "exec", source
	return call[wire.WorkerChanged](c, "POST", "/v1/workers", fields).WorkerID
}

// run runs a command of miwnode until the test ends, and returns a function that waits for the
// next match of a pattern in its output.
func run(t *testing.T, args ...string) (next func(pattern string) string) {
	cmd := exec.Command(binary, args...)
	out, in, err := os.Pipe()
	check(t, err)
	cmd.Stdout, cmd.Stderr = in, in
	check(t, cmd.Start())
	check(t, in.Close())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		_ = cmd.Wait()
		_ = out.Close()
	})
	lines := bufio.NewScanner(out)
	return func(pattern string) string {
		t.Helper()
		check(t, out.SetReadDeadline(time.Now().Add(time.Minute)))
		for re := regexp.MustCompile(pattern); lines.Scan(); {
			t.Log(lines.Text())
			if match := re.FindString(lines.Text()); match != "" {
				return match
			}
		}
		t.Fatalf("miwnode %s printed no %s: %v", args[0], pattern, lines.Err())
		return ""
	}
}
