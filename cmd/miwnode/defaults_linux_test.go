package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

func TestStart_NeedsToKnowItsPeers(t *testing.T) {
	t.Parallel()
	c := newCLI(t).with("MIW_API=off", "MIW_EPHEMERAL=false")
	pod := c.with("KUBERNETES_SERVICE_HOST=10.96.0.1")
	advice := []string{"MIW_JOIN", "MIW_BOOTSTRAP_EXPECT=3", "MIW_BOOTSTRAP_EXPECT=1"}
	c.run("start", "--bind=:0", "--insecure").ends(1).complains(advice...)
	c.run("start", "--bind=:0", "--insecure", "--check-config").ends(2).complains(advice...)
	pod.run("start").ends(2).complains(append(advice, "Kubernetes")...)
	pod.run("start", "--check-config", "--join=app").ends(0)
	pod.run("start", "--check-config").ends(0).shows("note: a node would not start here", "Kubernetes", "is valid")

	n := pod.startNode("n1", "--bind=127.0.0.1:0", "--bootstrap-expect=1")
	n.signal(syscall.SIGTERM)
	n.ends(0)
	pod.run("start", "--data-dir=n1", "--bind=:0", "--insecure", "--check-config").ends(0)
	pod.startNode("n1", "--bind=127.0.0.1:0")
}

func TestProcess_ForgottenVolume(t *testing.T) {
	c := newCLI(t)
	for _, dir := range []string{"image", "upper", "work", "root"} {
		if err := os.Mkdir(c.path(dir), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	layers := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", c.path("image"), c.path("upper"), c.path("work"))
	if err := unix.Mount("overlay", c.path("root"), "overlay", 0, layers); err != nil {
		t.Skipf("needs root and overlayfs: %v", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(c.path("root"), unix.MNT_DETACH) })
	c = c.with("MIW_SECRET="+strings.TrimSpace(c.run("keygen").out), "MIW_BOOTSTRAP_EXPECT=1", "MIW_API=off")
	check := func(c *commandLine, args ...string) result {
		return c.run(append([]string{"start", "--check-config", "--data-dir=root/a/data", "--bind=:0"}, args...)...)
	}
	for range 2 {
		c.run("start", "--data-dir=root/a/data", "--bind=:0").ends(1).complains("overlayfs", "mount a volume", "MIW_EPHEMERAL=false")
	}
	check(c).ends(0).shows("note: a node would not start here", "overlayfs")
	check(c, "--ephemeral").ends(0)
	check(c.with("MIW_EPHEMERAL=false")).ends(0)

	n := c.startNode("root/a/data", "--bind=127.0.0.1:0")
	n.signal(syscall.SIGTERM)
	n.ends(0)
	c.startNode("root/a/data", "--bind=:0").says("is on overlayfs") // it is no longer new
}

func TestStart_EphemeralNodeRefusesALongTTL(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	n := c.startNode("n1", "--bind=127.0.0.1:0", "--ephemeral")
	n.commandLine.run("exec", "--key=k", "--ttl=41s", "--", "true").complains("after 40s", "MIW_BOOTSTRAP_GRANT_DELAY")
	n.commandLine.run("exec", "--key=k", "--ttl=40s", "--wait=100ms", "--", "true").ends(124)
	off := c.with("MIW_BOOTSTRAP_GRANT_DELAY=0").startNode("n2", "--bind=127.0.0.1:0", "--ephemeral")
	off.commandLine.run("exec", "--key=k", "--ttl=60s", "--wait=20s", "--", "true").ends(0)
}

func TestStart_NamesOnlyTheProgramOfACommand(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("group.yaml", "{group: shards, workloads: [{key: a, run: false --password=hidden}, {key: b, run: ./missing --password=hidden}]}")
	c.write("crontab", "CRON_TZ=UTC\n@every 1s false --password=hidden\n")
	n := c.startNode("n1", "--bind=127.0.0.1:0", "--log-level=debug", "--singleton=mailer=false --password=hidden", "--group=group.yaml", "--crontab=crontab")
	var shown string
	eventually(t, "all commands fail", func() bool {
		shown = n.commandLine.run("status").out + n.commandLine.run("history", "-o", "json").out + n.commandLine.run("groups", "shards").out + n.commandLine.run("jobs", "-o", "json").out
		return !slices.ContainsFunc([]string{"mailer", "shards/a", "start ./missing", `"failed"`, "false: "}, func(text string) bool { return !strings.Contains(shown, text) })
	})
	if shown += n.text(); strings.Contains(shown, "hidden") {
		t.Errorf("an argument is shown:\n%s", shown)
	}
}

// The command needs longer than the kill timeout.
func TestStart_MovingCommandsMayFinish(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("work.sh", `trap 'sleep 1; echo "finished $MIW_KEY"; exit' TERM; echo "began $MIW_KEY"; while :; do sleep 0.1; done`)
	c.write("group.yaml", "{group: shards, workloads: [{key: a, run: sh work.sh}]}")
	nodes := c.startCluster(2, "--kill-timeout=100ms", "--group=group.yaml", "--singleton=mailer=sh work.sh")
	for _, key := range []string{"shards/a", "mailer"} {
		var from int
		var token uint64
		eventually(t, key+" runs", func() bool {
			var holder string
			holder, token = nodes[0].holder(key)
			from = slices.IndexFunc(nodes, func(n *nodeProcess) bool { return id(n) == holder })
			return from >= 0 && strings.Contains(nodes[from].text(), "began "+key)
		})
		eventually(t, "the other node can take it", func() bool {
			if key != "mailer" {
				return nodes[0].commandLine.run("move", key, "--to", id(nodes[1-from])).code == 0
			}
			body := wire.TransferRequest{Key: key, Token: token, To: nodes[1-from].status().InstanceID}
			_, err := nodes[0].client().Do(t.Context(), admin.Request{Method: "POST", Path: "/v1/leases/transfer", Body: body}, nil)
			return err == nil
		})
		nodes[from].says("finished " + key)
	}
}

// newLinkedCLI returns a commandLine in whose directory current is a link to releases/1.
func newLinkedCLI(t *testing.T) *commandLine {
	c := newCLI(t)
	if err := errors.Join(os.MkdirAll(c.path("releases/1"), 0o700), os.Symlink("releases/1", c.path("current"))); err != nil {
		t.Fatal(err)
	}
	return c
}

func TestPathsFromASymlinkedDirectory(t *testing.T) {
	t.Parallel()
	c := newLinkedCLI(t)
	c.write("releases/job.sh", "#!/bin/sh\necho named; sleep 60\n")
	c.write("job.sh", "#!/bin/sh\necho another; sleep 60\n")
	linked := (&commandLine{t: t, dir: c.path("current")}).with("PWD=" + c.path("current"))
	for from, up := range map[*commandLine]string{linked: "../", c: "current/../"} {
		name := fmt.Sprint("data", len(up))
		from = from.with("MIW_DATA_DIR=" + up + name)
		n := from.start("start", "--api=off", "--bind=127.0.0.1:0")
		n.says("node is ready")
		from.run("worker", "create", "job", "--source", up+"job.sh", "--start").ends(0)
		n.says("msg=named")
		from.run("exec", "--key=k", "--", "sh", "-c", `test -S "$MIW_ADDR"`).ends(0)
		from.run("backup", up+name+".backup").ends(0)
		from.run("restore", up+name+".backup", "--data-dir", up+name+".restored").ends(0)
		from.run("keygen", "--out", up+name+".key").ends(0)
		from.run("cert", "ca", "--out", up+name+".pki").ends(0)
		stray, _ := filepath.Glob(c.path(name + "*"))
		if made, _ := filepath.Glob(c.path("releases/" + name + "*")); len(stray) > 0 || len(made) != 5 {
			t.Errorf("%s: made %q and %q", up, made, stray)
		}
	}
}

// Release 0.6.0 has stored its state where the path leads without following the link.
func TestStart_FindsStateOnTheOtherSideOfALink(t *testing.T) {
	t.Parallel()
	c := newLinkedCLI(t)
	c.startNode("data", "--bind=127.0.0.1:0")
	for _, dir := range []string{"current/../data", "~/current/../data"} {
		c.with("HOME="+c.dir).run("start", "--data-dir="+dir).ends(1).complains("releases/data: is empty", "data has the state of a node")
	}
}

func TestSecretOutputIsPrivate(t *testing.T) {
	t.Parallel()
	c := newCLI(t).startNode("n1", "--bind=127.0.0.1:0").commandLine
	for _, args := range [][]string{{"keygen"}, {"backup", "-"}} {
		for _, tc := range []struct {
			content    string
			mode, want os.FileMode
		}{{"", 0o644, 0o600}, {"", 0o664, 0o600}, {"", 0o640, 0o640}, {"an earlier secret\n", 0o644, 0o644}} {
			f, err := os.OpenFile(c.write("out", tc.content), os.O_WRONLY|os.O_APPEND, 0)
			if err != nil {
				t.Fatal(err)
			}
			cmd := c.command(t.Context(), args...)
			cmd.Stdout = f
			err = errors.Join(f.Chmod(tc.mode), cmd.Run(), f.Close())
			if info, _ := os.Stat(c.path("out")); err != nil || info.Mode() != tc.want {
				t.Errorf("%v with %+v: mode %v, %v", args, tc, info.Mode(), err)
			}
		}
	}
}

func TestCertNode_ExampleIsValid(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	_, examples, _ := strings.Cut(strings.ReplaceAll(c.run("cert", "node", "--help").out, "\\\n", ""), "Examples:")
	var last result
	for line := range strings.Lines(examples) {
		if args := strings.Fields(line); len(args) > 1 && args[0] == "miwnode" {
			if args[1] == "start" {
				args = append(args, "--check-config")
			}
			last = c.run(args[1:]...).ends(0)
		}
	}
	last.shows("the configuration is valid")
}

func TestStart_ClusterNeedsNamedEntries(t *testing.T) {
	t.Parallel()
	c := newCLI(t).with("MIW_API=off")
	c.write("crontab", "CRON_TZ=UTC\n@daily true\n")
	const advice = "line 2: an entry needs a name in a cluster: to keep its schedule, put this line above it: # name: true-e41b68d9"
	for _, cluster := range []string{"--join=127.0.0.1:1", "--bootstrap-expect=3"} {
		c.run("start", "--crontab=crontab", cluster).ends(2).complains(advice)
		c.run("start", "--crontab=crontab", cluster, "--check-config").ends(2).complains(advice)
	}
	c.run("start", "--crontab=crontab", "--check-config").ends(0).shows("note:", "# name: true-e41b68d9")
	c.run("start", "--crontab=crontab", "--bootstrap-expect=1", "--check-config").ends(0)

	c.write("crontab", "CRON_TZ=UTC\n# name: report\n@daily true\n")
	n := c.startNode("n1", "--bind=127.0.0.1:0", "--crontab=crontab", "--bootstrap-expect=1", "--join=localhost:1")
	c.write("crontab", "CRON_TZ=UTC\n@daily true\n")
	n.signal(syscall.SIGHUP)
	n.says(advice)
}

func TestStart_CrontabNeedsAZoneOutsideUTC(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	check := func(zone, text string) result {
		return c.with("TZ="+zone).run("start", "--check-config", "--crontab", c.write("crontab", text))
	}
	check("Asia/Tokyo", "0 2 * * * true\n").ends(2).complains("line 1", "CRON_TZ=Asia/Tokyo", "CRON_TZ=UTC, which keeps the times of 0.7.0")
	check("Europe/London", "@daily true\nCRON_TZ=UTC\n@hourly true\n").ends(2).complains("line 1", "CRON_TZ=Europe/London")
	check("Asia/Tokyo", "CRON_TZ=UTC\n0 2 * * * true\n").ends(0)
	check("Asia/Tokyo", "@every 1h true\n").ends(0)
	check("UTC", "0 2 * * * true\n").ends(0)
}

// In a user namespace, every outside user appears as nobody.
func TestProcess_NobodyInAUserNamespace(t *testing.T) {
	t.Parallel()
	for uid, want := range map[int]int{65534: http.StatusForbidden, 65532: http.StatusOK} {
		c := newCLI(t)
		ctx, cancel := context.WithCancel(t.Context())
		cmd := c.command(ctx, "start", "--bind=127.0.0.1:0", "--api=127.0.0.1:0")
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER,
			UidMappings: []syscall.SysProcIDMap{{ContainerID: uid, HostID: os.Geteuid(), Size: 1}},
			GidMappings: []syscall.SysProcIDMap{{ContainerID: uid, HostID: os.Getegid(), Size: 1}},
		}
		log, err := os.Create(c.path("log"))
		if err != nil {
			t.Fatal(err)
		}
		cmd.Stderr = log
		if err := errors.Join(cmd.Start(), log.Close()); err != nil {
			cancel()
			t.Skipf("needs user namespaces: %v", err)
		}
		t.Cleanup(func() { cancel(); _ = cmd.Wait() })
		var addr [][]byte
		eventually(t, "the node is ready", func() bool {
			text, _ := os.ReadFile(c.path("log"))
			addr = regexp.MustCompile(`API.* addr=(127\S+)`).FindSubmatch(text)
			return addr != nil && strings.Contains(string(text), "node is ready")
		})
		resp, err := http.Get("http://" + string(addr[1]) + "/v1/workers")
		if err != nil {
			t.Fatal(err)
		}
		if resp.Body.Close(); resp.StatusCode != want {
			t.Errorf("as uid %d: status %d, want %d", uid, resp.StatusCode, want)
		}
	}
}
