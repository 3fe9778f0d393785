package deploy

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// liveNode is a cluster of one real node, reached through its unix socket.
type liveNode struct {
	t      *testing.T
	dir    string
	client *http.Client
}

// startNode starts a node that has something of everything: a certificate, a group "shards", a
// failing singleton, an idle schedule "yearly" and a running one.
func startNode(t *testing.T) *liveNode {
	dir, err := os.MkdirTemp("", "miw") // t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	in := func(name string) string { return filepath.Join(dir, name) }
	run(t, nil, miwnode(), "cert", "ca", "--out", in("ca"))
	run(t, nil, miwnode(), "cert", "node", "--ca", in("ca"), "--id", "n1", "--host", "127.0.0.1", "--out", in("tls"))
	run(t, nil, miwnode(), "keygen", "--out", in("gossip.key"))
	cmd := exec.Command(miwnode(), "start", "--id", "n1", "--data-dir", in("data"), "--bind", "127.0.0.1:0", "--api", "off",
		"--tls-ca", in("tls/ca.crt"), "--tls-cert", in("tls/node.crt"), "--tls-key", in("tls/node.key"), "--gossip-key-file", in("gossip.key"),
		"--drain-timeout", "100ms", "--singleton", "broken=false",
		"--group", write(t, in("group.yaml"), "group: shards\nworkloads: [{key: a, run: [sleep, '600']}]\n"),
		"--crontab", write(t, in("crontab"), "HOME=/\nCRON_TZ=UTC\n# name: yearly\n@yearly true\n# name: long\n@yearly sleep 600\n"))
	var log bytes.Buffer
	cmd.Env, cmd.Stderr, cmd.WaitDelay = []string{"PATH=" + os.Getenv("PATH")}, &log, time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); t.Failed() {
			t.Logf("the node ended with %v:\n%s", err, &log)
		}
	})
	n := &liveNode{t: t, dir: dir, client: &http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", in("data/miw.sock"))
		},
	}}}
	n.awaitText("/v1/schedules/long", `"idle"`)
	run(t, nil, miwnode(), "trigger", "long", "--data-dir", in("data"))
	n.awaitText("/v1/schedules/long", `"running"`)
	n.awaitText("/v1/schedules/yearly", `"idle"`)
	n.awaitText("/v1/groups/shards", `"active"`)
	n.awaitText("/metrics", "\nmiw_lease_ended_total{") // it appears when the singleton fails
	return n
}

// awaitText returns the first body of GET path that contains text.
func (n *liveNode) awaitText(path, text string) (body string) {
	n.t.Helper()
	await(n.t, text+" in "+path, func() error {
		resp, err := n.client.Get("http://localhost" + path)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		if body = string(b); err == nil && !strings.Contains(body, text) {
			err = fmt.Errorf("got %s", body)
		}
		return err
	})
	return body
}
