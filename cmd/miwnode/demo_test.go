package main

import (
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/ci"
	"github.com/miwnode/miwnode/internal/wire"
)

func TestProcess_Demo(t *testing.T) {
	t.Run("script", func(t *testing.T) {
		t.Parallel()
		c := newCLI(t)
		tmp := c.path("tmp")
		if err := os.Mkdir(tmp, 0o700); err != nil {
			t.Fatal(err)
		}
		demo := c.with("TMPDIR="+tmp).start("demo", "--for", "14s", "--kill-after", "2s", "--restart-after", "1s")
		demo.ends(0)
		for _, text := range []string{"shards", "balanced", "mail", "primary", "mailer sweeper", "tenants", "KILL", "restarts with", "has caught up", "DRAIN", "takeovers:", "No workload ever ran on two nodes at once"} {
			demo.says(text)
		}
		if left, _ := filepath.Glob(tmp + "/*"); len(left) != 0 {
			t.Errorf("the demo left %v behind", left)
		}
	})

	t.Run("the dashboard survives the loss of its node", func(t *testing.T) {
		t.Parallel()
		demo := newCLI(t).start("demo", "--kill-after", "5s", "--restart-after", "1ms")
		b := signIn(demo)
		demo.says("mailer sweeper")
		var status wire.Status
		b.must("GET /v1/status", nil, &status)
		b.must("POST /v1/groups/mail/pin", wire.SteerRequest{Workload: "mailer", To: status.InstanceID}, nil)

		stream, last := b.events("0"), ""
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			for stream.Scan() {
				if id, ok := strings.CutPrefix(stream.Text(), "id: "); ok {
					last = id
				}
			}
		}()
		eventually(t, "the node has restarted", func() bool {
			b.must("GET /v1/groups/mail", nil, nil)
			return strings.Contains(demo.text(), "has caught up") && syncutil.IsClosed(ended)
		})
		demo.says("KILL " + status.NodeID)
		if err := stream.Err(); err != nil {
			t.Errorf("the stream of the killed node ended with %v", err)
		}
		awaitEvent(t, b.events(last), "lease.granted")

		b.must("POST /v1/schedules/report/trigger", nil, nil)
		for _, i := range b.instances() {
			if i.Labels["crash-hold"] != "off" {
				t.Errorf("%s has the labels %v, so its death can cause a hold", i.NodeID, i.Labels)
			}
		}
		if zone := b.instances()[0].Zone; !strings.HasPrefix(zone, "zone-") {
			t.Errorf("the zone is %q", zone)
		}
		demo.signal(syscall.SIGINT)
		demo.ends(0)
	})

	t.Run("heavy tenants are spread out", func(t *testing.T) {
		if !ci.Full() {
			t.Skip("measuring takes two minutes")
		}
		t.Parallel()
		demo := newCLI(t).start("demo", "--for", "160s", "--kill-after", "0")
		<-demo.done
		demo.ends(0)
		demo.says("MEASURED")
		text := demo.text()
		last := text[strings.LastIndex(text, "  tenants  "):]
		if !regexp.MustCompile(`^  tenants  (node-\d:( \d)* \d-big( \d)*\s+){3}(?s:.*)requests per second: node-1: \d`).MatchString(last) {
			t.Errorf("the nodes do not end with one big tenant each:\n%s", text)
		}
	})

	t.Run("work that the user stops is not a gap", func(t *testing.T) {
		t.Parallel()
		demo := newCLI(t).start("demo", "--kill-after", "0")
		b := signIn(demo)
		demo.says("mailer sweeper")
		b.must("POST /v1/groups/mail/pause", wire.SteerRequest{Workload: "mailer"}, nil)
		for _, i := range b.instances() {
			b.must("POST /v1/instances/"+url.PathEscape(i.InstanceID)+"/drain", nil, nil)
		}
		demo.says("none: a b c d e f")
		demo.signal(syscall.SIGINT)
		demo.ends(0)
		demo.says("No workload ever ran on two nodes at once")
		if strings.Contains(demo.text(), "No node has run") {
			t.Error("the demo reports the stopped workloads as a gap")
		}
	})
}
