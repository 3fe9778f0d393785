package main

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

// schedule waits until a schedule has been defined and satisfies ok, and returns it.
func (n *nodeProcess) schedule(name, what string, ok func(wire.Schedule) bool) (s wire.Schedule) {
	n.t.Helper()
	c := n.client()
	eventually(n.t, name+" "+what, func() bool {
		s = wire.Schedule{}
		_, err := c.Do(n.t.Context(), admin.Request{Method: "GET", Path: "/v1/schedules/" + name}, &s)
		return err == nil && s.Expression != "" && ok(s)
	})
	return s
}

func isIdle(s wire.Schedule) bool { return s.Status == "idle" }

func counted(outcome string, n uint64) func(wire.Schedule) bool {
	return func(s wire.Schedule) bool { return s.Counts[outcome] >= n }
}

func TestProcess_Crontab(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	// While the file "hold" exists, a run of tick does not end.
	entries := "HOME=" + c.dir + `
# name: tick
@every 1s echo $MIW_DUE >>due; while [ -e hold ]; do touch held; sleep 0.05; done
# name: yearly
@yearly echo "version %d of $MIW_KEY"
`
	c.write("crontab", fmt.Sprintf(entries, 1))
	nodes := c.startCluster(3, "--crontab", "crontab", "--session-ttl", "5s")
	ownerOf := func(s wire.Schedule) *nodeProcess {
		return nodes[slices.IndexFunc(nodes, func(n *nodeProcess) bool { return id(n) == s.NodeID })]
	}
	nodes[0].schedule("tick", "runs", counted("succeeded", 1))

	t.Log("the owner is killed during a run")
	c.write("hold", "")
	eventually(t, "a run is held", func() bool { _, err := os.Stat(c.path("held")); return err == nil })
	var tick wire.Schedule
	nodes[0].get("/v1/schedules/tick?consistency=linearizable", &tick)
	owner := ownerOf(tick)
	owner.signal(syscall.SIGKILL)
	<-owner.done
	nodes = slices.DeleteFunc(nodes, func(n *nodeProcess) bool { return n == owner })
	n := nodes[0]
	tick = n.schedule("tick", "loses the run", counted("lost", 1))
	if err := os.Remove(c.path("hold")); err != nil {
		t.Fatal(err)
	}
	n.schedule("tick", "runs elsewhere", counted("succeeded", tick.Counts["succeeded"]+1))

	t.Log("due times are skipped during a pause")
	n.commandLine.run("pause", "tick", "--reason", "migration").ends(0).shows("schedules/tick: paused")
	tick = n.schedule("tick", "stops", func(s wire.Schedule) bool { return s.Status == "paused" && s.Owner == "" })
	paused := time.Now()
	n.commandLine.run("trigger", "tick").ends(1).complains("paused")
	n.commandLine.run("schedules", "tick").ends(0).shows("migration", "miwnode resume schedules/tick", "lost")

	t.Log("a reload changes a command, unless the file is invalid")
	for _, n := range nodes {
		c.write("crontab", fmt.Sprintf(entries, 2)+"@daily true\n")
		n.reload("crontab line 6: an entry needs a name in a cluster", "changed=nothing", "errors=1")
		c.write("crontab", fmt.Sprintf(entries, 2)+"# name: daily\n@daily true\n")
		n.reload("new command for [yearly]", "added [daily]")
		c.write("crontab", fmt.Sprintf(entries, 3)+"@reboot true\n")
		n.reload("crontab line 6: @reboot", "errors=1")
		c.write("crontab", "")
		n.reload("crontab is empty", "errors=1")
	}
	n.schedule("yearly", "has an owner", isIdle)
	n.commandLine.run("trigger", "schedules/yearly", "--by", "ops").ends(0).shows("triggered")
	yearly := n.schedule("yearly", "runs", counted("succeeded", 1))
	eventually(t, "the output is logged", func() bool {
		return strings.Contains(nodes[0].text()+nodes[1].text(), "version 2 of schedules/yearly")
	})
	n.commandLine.run("schedules").ends(0).shows("LAST RUN", "paused", "succeeded", yearly.NextDue.Format("2006")+"-01-01 00:00:00Z", "@yearly")
	n.commandLine.run("jobs", "schedules/yearly").ends(0).shows("(manual)", "triggered by ops")
	n.commandLine.run("events", "--since", "0", "--type", "schedule.triggered", "--count", "1").ends(0).shows("key=schedules/yearly", "by=ops")
	n.commandLine.run("__complete", "trigger", "").ends(0).shows("tick\n", "yearly\n")

	eventually(t, "a time is due during the pause", func() bool { return time.Since(paused) > time.Second })
	n.commandLine.run("resume", "tick").ends(0)
	n.schedule("tick", "runs again", counted("succeeded", tick.Counts["succeeded"]+1))
	n.commandLine.run("schedules", "tick").ends(0).shows("skipped", "the schedule was paused")

	t.Log("each due time is recorded once, and ran at most once")
	if err := json.Unmarshal([]byte(n.commandLine.run("schedules", "tick", "-o", "json").ends(0).out), &tick); err != nil {
		t.Fatal(err)
	}
	ran := strings.Fields(c.contents("due"))
	if len(slices.Compact(slices.Sorted(slices.Values(ran)))) != len(ran) {
		t.Errorf("a due time ran twice: %v", ran)
	}
	for i, r := range tick.Recent {
		first := r.Due
		if r.Skipped > 0 {
			first = r.FirstSkipped
		}
		if i > 0 && first.Sub(tick.Recent[i-1].Due) != time.Second {
			t.Errorf("%+v does not follow %+v", r, tick.Recent[i-1])
		}
		if did := slices.Contains(ran, r.Due.Format(time.RFC3339)); did && r.Outcome == "skipped" || !did && r.Outcome == "succeeded" {
			t.Errorf("%+v contradicts the runs %v", r, ran)
		}
	}
}

func TestStart_CrontabCommands(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.write("shell", "#!/bin/sh\necho \"custom shell got $1 $2\"\n")
	if err := os.Chmod(c.path("shell"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(c.path("home"), 0o700); err != nil {
		t.Fatal(err)
	}
	c.write("crontab", "\uFEFF"+strings.ReplaceAll(`A = " a "
# name: environment
@yearly echo "[$A] [$B] $SHELL $(pwd -P) 100\%" >out; cat >>out; test -S "$MIW_ADDR" -a "$MIW_TOKEN" -gt 0%one%two
B=later
# name: background
@yearly (sleep 0.5; touch finished) &
# name: fails
@yearly exit 3 # hunter2
# name: drains
@yearly echo waiting; while [ ! -e go ]; do sleep 0.05; done
MIW_CRON_TIMEOUT=1s
# name: slow
@yearly trap 'exit 0' TERM; sleep 1000 & wait
MIW_CRON_TIMEOUT=
SHELL=`+c.path("shell")+`
# name: shell
@yearly text`, "\n", "\r\n"))
	n := c.with("HOME="+c.path("home"), "SHELL=/bin/false").startNode("n1", "--id", "n1", "--bind", "127.0.0.1:0", "--crontab", "crontab", "--stop-budget", "100ms")
	outcomes := map[string]string{"environment": "succeeded", "background": "succeeded", "shell": "succeeded", "fails": "failed", "slow": "failed"}
	for name := range outcomes {
		n.schedule(name, "has an owner", isIdle)
		n.commandLine.run("trigger", name).ends(0)
	}
	for name, outcome := range outcomes {
		s := n.schedule(name, "has run", func(s wire.Schedule) bool { return s.LastRun != nil && !s.LastRun.EndedAt.IsZero() })
		if r := s.LastRun; r.Outcome != outcome || name == "fails" && r.Detail != "exited, code 3" {
			t.Errorf("%s: %+v, want %s", name, r, outcome)
		}
	}
	if got, want := c.contents("home/out"), "[ a ] [] /bin/sh "+c.path("home")+" 100%\none\ntwo\n"; got != want {
		t.Errorf("the command wrote %q, want %q", got, want)
	}
	c.contents("home/finished")
	n.says("custom shell got -c text")

	n.commandLine.run("trigger", "drains").ends(0)
	n.says("msg=waiting")
	n.commandLine.run("drain", "n1").ends(0)
	c.write("home/go", "")
	if s := n.schedule("drains", "ends", func(s wire.Schedule) bool { return s.LastRun.Outcome != "started" }); s.LastRun.Outcome != "succeeded" {
		t.Errorf("a run during a drain: %+v", s.LastRun)
	}
	n.commandLine.run("forget", "drains").ends(0).shows("deleted")
	n.commandLine.run("schedules", "drains").ends(1).complains("no schedule")
	n.commandLine.run("trigger", "nothing").ends(1).complains(`schedule "nothing" does not exist`)
}

func TestStart_RepeatedEntriesNeedNames(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	const a, b = "TENANT=a\n@daily true\n", "TENANT=b\n@daily true\n"
	c.write("crontab", a+b)
	c.run("start", "--crontab", "crontab").ends(2).says("crontab line 2: ", "# name: true-e41b68d9\n", "crontab line 4: ", "# name: true-e41b68d9-2\n")
	c.write("crontab", a)
	n := c.startNode("n1", "--bind", "127.0.0.1:0", "--crontab", "crontab")
	c.write("crontab", a+b)
	n.reload("crontab line 4: entries with the same time and command need names", "errors=1")
	c.write("crontab", "# name: true-e41b68d9\n"+a+"# name: true-e41b68d9-2\n"+b)
	n.reload(`changed="schedules: added [true-e41b68d9-2]"`, "errors=0")
}

func TestStart_CheckCrontab(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	check := func(c *commandLine, args ...string) result {
		return c.run(append([]string{"start", "--check-config", "--bind", "127.0.0.1:0", "--api", "off"}, args...)...)
	}
	c.write("a", "# name: report\n@daily true\n@hourly ./missing\n")
	c.write("b", "\n# name: report\n@daily true\n0 25 * * * true\n@daily nobody true\n")
	c.write("miw.yaml", "crontab: [a]\n")
	check(c.with("TZ=UTC"), "--config", "miw.yaml").ends(0).shows("a line 3: ", "missing cannot be run", "valid")
	c.write("group.yaml", "{group: schedules, workloads: [{key: a, run: 'true'}]}")
	check(c, "--group", "group.yaml").ends(0)
	check(c, "--group", "group.yaml", "--crontab", "a").ends(2).complains("rename the group")
	check(c, "--singleton", "schedules/a=true", "--crontab", "a").ends(2).complains("rename the singleton")
	check(c.with("MIW_CRONTAB=a,b,c")).ends(2).says(
		`MIW_CRONTAB b line 3: the name "report" is already used in a line 2`, "b line 4: ", "b line 5: the command begins with the user name nobody", "open c: ")
}
