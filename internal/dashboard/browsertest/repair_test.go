package browsertest

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/miwnode/miwnode/internal/wire"
)

// unbroken is text that offers no place for a line break.
var unbroken = strings.Repeat("x", 120)

// repair is a worker, and an admin's tab that shows it.
type repair struct {
	*tab
	c  *cluster
	id string
}

func TestRepairWorker(t *testing.T) {
	t.Parallel()
	crontab := filepath.Join(t.TempDir(), "crontab")
	check(t, os.WriteFile(crontab, []byte("# name: "+unbroken[:60]+"\n0,5,10,15,20,25,30,35,40,45,50,55 0 29 2 * false\n"), 0o600))
	c := startCluster(t, "--crontab", crontab)
	r := repair{newTab(t), c, c.createWorker("import", "exec sleep 3600", object{"start": true, "restart": "never"})}
	next := run(t, "ui", "--data-dir", filepath.Join(c.dir, "node-1"))
	defer r.do(chromedp.Navigate("about:blank")) // before the server stops
	r.do(chromedp.Navigate(next(`http://\S+`)))
	r.see(".connection", "Live")
	r.visit("#/workers/" + r.id)
	r.see("dl", "State running")
	r.see("section", `^Code Current /\S+/worker\.sh sha256:\w{64} 26 bytes, added .* Previous none, so there is nothing to roll back to$`)
	r.see(`button:disabled[title="It has no previous code"]`, "^Rollback$")
	for _, step := range []func(){r.discardFailedLoad, r.explainFailure, r.showToReader, r.fitPhone, r.rollBackOnce, r.explainStop, r.choosePrevious} {
		step()
	}
}

// reload gives the worker new code, and returns a pattern for its source and digest.
func (r repair) reload(name, code string) string {
	source := filepath.Join(r.t.TempDir(), name)
	check(r.t, os.WriteFile(source, []byte(code), 0o700))
	call[object](r.c, "POST", "/v1/workers/"+r.id+"/reload", object{"source": source, "by": markupText})
	return fmt.Sprintf("%s sha256:%x", regexp.QuoteMeta(source), sha256.Sum256([]byte(code)))
}

func (r repair) wantSources(want int) {
	r.t.Helper()
	if got := call[wire.Worker](r.c, "GET", "/v1/workers/"+r.id+"?consistency=linearizable", nil).History; len(got) != want {
		r.t.Errorf("the worker has had the sources %+v, want %d", got, want)
	}
}

func (r repair) discardFailedLoad() {
	broken := r.reload("notes.txt", "no program")
	r.see("dl", "State running .* Problem The new code failed to load: command is neither")
	r.see("section", `^Code Not loaded `+broken+` .* Current \S+/worker\.sh .* Previous none$`)
	r.open("Rollback import")
	r.see("dialog", `failed to load is discarded.* The worker restarts.* From `+broken+` .* To \S+/worker\.sh `)
	r.confirm()
	r.see("section", `^Code Current \S+/worker\.sh .* by dashboard Previous none, so`) // code that never loaded is not offered
}

func (r repair) explainFailure() {
	failing := r.reload(unbroken+"<u>.sh", "#!/bin/sh\nexit 3\n")
	r.see("dl", "State failed")
	r.see("section", `^Code Current `+failing+` .* by `+regexp.QuoteMeta(markupText)+` Previous \S+/worker\.sh `)
	r.see(".reasons", "Its last error is exited: command exited with code 3")
	r.see("tr", `node-\d failed ?command exited with code 3 .* \d{16}$`)
	r.seeTip(`ended: failed, command exited with code 3`)
	r.see("tr", `lease\.ended node-\d failed, command exited with code 3$`)
	r.gone(markupElements)
	r.notUnwanted()
	r.screenshot("failed-worker")
}

func (r repair) notUnwanted() {
	r.t.Helper()
	if text := r.texts("main")[0]; strings.Contains(text, "unwanted") {
		r.t.Errorf("the page reads %q", text)
	}
}

// showToReader withholds the worker's events, as a cluster does that has dropped them.
func (r repair) showToReader() {
	p := newTab(r.t)
	defer p.do(chromedp.Navigate("about:blank")) // before the worker is deleted
	p.signIn(r.c.url("node-2")+"/ui/#/groups", readToken)
	eval[bool](p, `{
		const original = fetch;
		window.fetch = async (url, options) => String(url).includes("worker.failed") ? Response.json({events: []}) : original(url, options);
		true
	}`)
	p.visit("#/workers/" + r.id)
	p.see("section", `^Code Current .* Previous \S+/worker\.sh .* A read-only token does not see`)
	p.see(".reasons", "exited with code 3")
	p.see("tr", `node-\d failed ?command exited with code 3 .* \d{16}$`)
	p.gone(".heading button")
}

// onScreen checks that the matching elements, and their contents, lie between the edges of the
// window. Those of a dialog must also lie between its top and bottom.
func (r repair) onScreen(selector string) {
	r.t.Helper()
	r.see(selector, ".")
	if outside := eval[[]string](r.tab, `[...document.querySelectorAll(%s)].filter((e) => {
		const box = e.getBoundingClientRect(), dialog = e.closest("dialog")?.getBoundingClientRect();
		return box.left < 0 || box.right > innerWidth || e.scrollWidth > e.clientWidth + 1 ||
			dialog && e.matches("button, .error") && (box.top < Math.max(dialog.top, 0) || box.bottom > Math.min(dialog.bottom, innerHeight));
	}).map((e) => e.innerText)`, selector); len(outside) > 0 {
		r.t.Errorf("at %d px, %s has off the screen: %q", eval[int](r.tab, "innerWidth"), eval[string](r.tab, "location.hash"), outside)
	}
}

func (r repair) fitPhone() {
	schedule := unbroken[:60]
	missing := call[wire.WorkerChanged](r.c, "POST", "/v1/workers", object{"name": unbroken, "runtime": "exec", "source": strings.Repeat("/"+unbroken, 6)}).WorkerID
	call[object](r.c, "POST", "/v1/schedules/"+schedule+"/trigger", object{})
	r.resize(360, 640)
	for _, view := range []struct{ name, route, row string }{
		{"schedules", "schedules", "failed.* Trigger$"},
		{"schedule", "schedules/" + schedule, "failed .*code 1$"},
		{"unloaded-worker", "workers/" + missing, "load_failed .*no such file"},
		{"worker", "workers/" + r.id, "worker.failed .*code 3$"},
		{"workers", "workers", "load_failed .*no such file.* Start$"},
	} {
		r.visit("#/" + view.route)
		r.see("tr", view.row)
		r.onScreen("main :is(button, td, dd, li)")
		r.screenshot("phone-" + view.name)
	}
	r.resize(740, 360)
	r.onScreen("main :is(button, td)")
	r.visit("#/workers/" + r.id)
}

func (r repair) rollBackOnce() {
	r.open("Rollback import")
	r.see("dialog", `The worker starts, .* From \S+<u>\.sh .* To \S+/worker\.sh `)
	r.gone(markupElements)
	call[object](r.c, "PUT", "/v1/workers/"+r.id+"/tags", object{"tags": object{"team": "search"}})
	// No event announces tags. After this, the page is current but the dialog is not.
	eval[bool](r.tab, `import("./app/store.js").then((store) => (store.invalidate("resync"), true))`)
	r.see("dl", "team=search")
	r.click("dialog [type=submit]")
	r.see("dialog .error", `^import has changed since the page showed it\..* Nothing was changed\.$`)
	for _, size := range [][2]int64{{740, 360}, {360, 480}} {
		r.resize(size[0], size[1])
		eval[int](r.tab, `document.querySelector("dialog").scrollTop = 0`)
		r.onScreen("dialog :is(button, .error, dd)")
	}
	r.screenshot("phone-rollback")
	r.wantSources(4)
	r.checkLogs("status of 412")
	r.click("dialog [type=button]")
	r.gone("dialog")
	r.resize(1280, 800)

	r.open("Rollback import")
	eval[bool](r.tab, `((button) => (button.click(), button.click(), true))(document.querySelector("dialog [type=submit]"))`)
	r.gone("dialog")
	r.see("dl", "State running")
	r.see("section", `^Code Current \S+/worker\.sh .* by dashboard Previous \S+<u>\.sh `)
	r.see(".reasons", `previous owner was node-\d, until revision \d+ \(the worker failed\)`)
	r.see("tr", `node-\d failed ?command exited with code 3 .* \d{16}$`)
	r.wantSources(5)
}

func (r repair) explainStop() {
	r.act("Stop import")
	r.see("tr", `node-\d stopped ?by dashboard .* \d{16}$`)
	r.see(".reasons", "The worker import is stopped")
	r.notUnwanted()
	r.act("Start import")
	r.see("dl", "State running")
	r.visit("#/events?type=lease.*&key=workers/" + r.id)
	call[object](r.c, "DELETE", "/v1/workers/"+r.id, object{"by": "ann"})
	r.see("tr", `lease\.ended \S+ node-\d deleted, by ann$`)
	r.notUnwanted()
}

// A function has no digest, and the same code can have several sources.
func (r repair) choosePrevious() {
	got := eval[string](r.tab, `import("./app/code.js").then(({codeOf}) => {
		const file = (source, sha256, size) => ({source, sha256, size}), functions = [{source: "f"}, {source: "g"}, {source: "g"}];
		return [
			{runtime: "func", state: "running", source: "g", history: functions},
			{runtime: "func", state: "load_failed", source: "g", history: functions},
			{runtime: "exec", state: "running", ...file("d", "3", 9), history: [file("a", "1", 9), file("unloaded", "2"), file("c", "3", 9), file("d", "3", 9)]},
		].map((w) => codeOf(w).previous?.source ?? "none").join(" ");
	})`)
	if want := "f none a"; got != want {
		r.t.Errorf("the previous sources are %s, want %s", got, want)
	}
}
