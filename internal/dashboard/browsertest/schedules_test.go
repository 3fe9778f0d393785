package browsertest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
)

func TestRetryAndRepeat(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	check(t, os.WriteFile(filepath.Join(dir, "crontab"), []byte("HOME="+dir+`
MIW_CRON_RETRIES=3
MIW_CRON_RETRY_DELAY=2h
# name: invoices
0 12 L 2 * echo $MIW_DUE >>due; test -e paid
`), 0o600))
	c := startCluster(t, "--crontab", filepath.Join(dir, "crontab"))
	p := newTab(t)
	next := run(t, "ui", "--data-dir", filepath.Join(c.dir, "node-1"))
	defer p.do(chromedp.Navigate("about:blank")) // before the server stops
	p.do(chromedp.Navigate(next(`http://\S+`)))
	p.see(".connection", "Live")
	p.visit("#/schedules")
	p.see("tr", `^invoices idle node-\d 0 12 L 2 \*`)

	const due = "2024-02-29T12:00:00Z"
	shown := eval[string](p, fmt.Sprintf(`import("./lib/format.js").then((format) => format.dateTime(Date.parse(%q)))`, due))
	call[object](c, "POST", "/v1/schedules/invoices/trigger", object{"due": due})
	p.see("tr", `^invoices retrying .* failed.* attempt 2 in \d.* Retry$`)
	p.visit("#/schedules/invoices")
	p.see("dl", `State retrying .* Next run attempt 2 in \d.* Pending retry of the run due at `+shown)
	p.see(`button:disabled[title="Its last attempt has not ended"]`, "^Repeat$")
	p.screenshot("retrying-schedule")

	check(t, os.WriteFile(filepath.Join(dir, "paid"), nil, 0o600))
	p.act("Retry invoices")
	p.see("tr", shown+` succeeded node-.* attempt 2 Repeat$`)
	p.open("Repeat invoices for " + shown)
	p.see("dialog", "with the due time "+due)
	p.confirm()
	p.see("tr", shown+` succeeded node-.* triggered by dashboard Repeat$`)
	p.act("Trigger invoices")
	p.see("tr", `succeeded node-.* triggered by dashboard$`) // its time cannot be repeated

	ran, err := os.ReadFile(filepath.Join(dir, "due"))
	check(t, err)
	if got := strings.Fields(string(ran)); len(got) != 4 || !slices.Equal(got[:3], []string{due, due, due}) || got[3] < time.Now().Add(-time.Hour).UTC().Format(time.RFC3339) {
		t.Errorf("the runs were due at %v", got)
	}
}
