package browsertest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

func writeCrontab(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "crontab")
	check(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// setVersion changes the label "version" of the nodes that start from now on.
func (c *cluster) setVersion(version string) {
	c.flags[slices.IndexFunc(c.flags, func(flag string) bool { return strings.HasPrefix(flag, "version=") })] = "version=" + version
}

// seeTip moves the pointer over the timeline until a tooltip matches the pattern.
//
// A scan has thousands of moves. It keeps the tooltip out of the layout, and yields after each line,
// because a page that cannot load its status considers its data stale and stops the timeline.
func (p *tab) seeTip(pattern string) {
	p.t.Helper()
	eventually(p.t, func() error {
		tips := eval[[]string](p, `(async (lanes, tip) => {
			const box = lanes.getBoundingClientRect(), all = new Set();
			tip.style.display = "none";
			for (let clientY = box.top + 30; clientY < box.bottom; clientY += 12) {
				for (let clientX = box.left; clientX < box.right; clientX += 20) {
					lanes.dispatchEvent(new PointerEvent("pointermove", {clientX, clientY}));
					if (!tip.hidden) all.add([...tip.children].map((line) => line.textContent).join(" ").replace(/\s+/g, " "));
				}
				await new Promise((resolve) => setTimeout(resolve));
			}
			tip.style.display = "";
			tip.hidden = true;
			return [...all];
		})(document.querySelector(".lanes"), document.querySelector(".tip"))`)
		if !slices.ContainsFunc(tips, regexp.MustCompile(pattern).MatchString) {
			return fmt.Errorf("no tooltip matches %q; they are %q", pattern, tips)
		}
		return nil
	})
}

// painted reports whether the timeline has a pixel in a color of the theme.
func (p *tab) painted(color string) bool {
	return eval[bool](p, `((lanes, name) => {
		lanes.style.color = "var(--" + name + ")";
		const rgba = Uint8Array.of(...getComputedStyle(lanes).color.match(/\d+/g), 255);
		const {data} = lanes.getContext("2d").getImageData(0, 0, lanes.width, lanes.height);
		return new Uint32Array(data.buffer).includes(new Uint32Array(rgba.buffer)[0]);
	})(document.querySelector(".lanes"), %s)`, color)
}

func TestTimeline(t *testing.T) {
	t.Parallel()
	crontab := writeCrontab(t, "# name: s2\n@every 1s true\n# name: s10\n@every 1s false\n# name: slow\n@every 1s sleep 3600\n")
	c := startCluster(t, append(sampleWork(t), "--label", "version=v1", "--crontab", crontab, "--drain-timeout", "200ms")...)
	p := newTab(t)
	p.signIn(c.url("node-1")+"/ui/", adminToken)

	p.visit("#/timeline?q=schedules/s10")
	p.see(".labels", "instances schedules/s10$")
	p.seeTip(`^schedules/s10: failed on node-\d due .*code 1`)
	p.seeTip(`^schedules/s10: failing`)
	if p.painted("good") || !p.painted("bad") || !p.painted("bad-bg") {
		t.Error("a schedule that always fails is not drawn as failing")
	}
	p.visit("#/timeline?q=schedules/s2")
	p.see(".labels", "instances schedules/s2$")
	if p.seeTip(`^schedules/s2: succeeded on node-\d`); !p.painted("good") {
		t.Error("the successful runs are not drawn")
	}
	p.checkLogs("willReadFrequently")
	p.visit("#/schedules")
	p.see("tbody", ` s2 .* s10 .* slow running .* after the current run`)

	c.setVersion("<u>v2")
	c.stop("node-3", syscall.SIGTERM)
	c.start("node-3")
	p.visit("#/")
	p.see("tbody", `^node-1 .* v1 .*node-2 .* v1 .*node-3 .* <u>v2 `)
	p.visit("#/timeline")
	p.see(".labels", "^version leader instances .* schedules/s2 schedules/s10 schedules/slow ")
	p.seeTip(`^version v1 since .* on node-1, node-2, node-3$`)
	p.seeTip(`^version <u>v2 since .* on node-3$`)
	p.seeTip(`^shards/\S+ on node-3 · \w+ version <u>v2 token`)
	p.see(".legend", "^node-1 node-2 node-3$")
	p.screenshot("deploy")
	hatchBeyondRecentRuns(t, p)
	hideShortLocks(c, p)
}

func hideShortLocks(c *cluster, p *tab) {
	session := call[wire.Session](c, "POST", "/v1/sessions", object{"ttl": "60s", "name": "shop"}).SessionID
	token := call[struct{ Token uint64 }](c, "POST", "/v1/leases/acquire", object{"key": "order/1", "session_id": session}).Token
	call[object](c, "POST", "/v1/leases/release", object{"key": "order/1", "session_id": session, "token": token})
	p.visit("#/timeline?q=order/&locks=show")
	p.see(".labels", "instances order/1$")
	p.screenshot("locks")
	p.visit("#/timeline?q=order/")
	p.see("section", "Nothing matches")
}

func TestTimeline_StalledWork(t *testing.T) {
	t.Parallel()
	c := startCluster(t, "--singleton", "mailer=sleep 3600", "--stall-timeout", "1s")
	p := newTab(t)
	p.signIn(c.url("node-1")+"/ui/", adminToken)
	p.see("section", `^Needs attention .*mailer.*no heartbeat for 1s`)
	p.visit("#/timeline?q=mailer")
	p.see(".labels", "instances mailer$")
	p.seeTip(`^mailer: stalled .*no heartbeat for 1s`)
	p.seeTip(`^mailer: stalled .*no heartbeat for 1s.* mailer: not running since`) // during the backoff
}

// The cluster keeps 32 runs. If they have all failed, the hatching goes back to the last success.
func hatchBeyondRecentRuns(t *testing.T, p *tab) {
	got := eval[string](p, `import("./app/runs.js").then(({runBars}) => {
		const time = (ms) => new Date(ms).toISOString();
		const recent = Array.from({length: 32}, (_, i) => ({at: time(100 + i), ended_at: time(100 + i), outcome: "failed"}));
		const schedule = {counts: {succeeded: 5, failed: 90}, last_success_at: time(40)};
		return runBars("s", recent, schedule, 0, 200).filter((bar) => bar.style === "gap").map(({a, b}) => a + "-" + b).join(" ");
	})`)
	if want := "40-100 100-200"; got != want {
		t.Errorf("the hatching covers %s, want %s", got, want)
	}
}
