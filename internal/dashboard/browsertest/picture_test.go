package browsertest

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
)

// TestPicture takes docs/timeline.png: a drain, a failing schedule, a rolling deploy and a crash.
func TestPicture(t *testing.T) {
	if *screenshots == "" {
		t.Skip("it needs -screenshots")
	}
	outage := filepath.Join(t.TempDir(), "outage")
	c := startCluster(t, append(sampleWork(t), "--label", "version=v1.4.2", "--crontab", writeCrontab(t, "# name: export\n@every 3s test ! -e "+outage+"\n"))...)
	settle := func() {
		c.waitForSampleWork()
		<-time.After(6 * time.Second)
	}
	settle()
	p := newTab(t)
	p.signIn(c.url("node-1")+"/ui/", adminToken)
	p.act("Drain node-2")
	<-time.After(6 * time.Second)
	p.act("Undrain node-2")
	check(t, os.WriteFile(outage, nil, 0o600))
	p.do(chromedp.Navigate("about:blank"))
	settle()
	c.setVersion("v1.5.0")
	for _, id := range nodeIDs {
		c.stop(id, syscall.SIGTERM)
		c.start(id)
		settle()
		check(t, os.RemoveAll(outage))
	}
	// The guard of a stopped node cannot report a crash, as with a machine that lost power.
	check(t, c.nodes["node-2"].Process.Signal(syscall.SIGSTOP))
	<-time.After(22 * time.Second)
	p.do(chromedp.EmulateViewport(1100, 680, chromedp.EmulateScale(2)), chromedp.Navigate(c.url("node-1")+"/ui/#/timeline"))
	p.see(".legend", "node-3")
	<-time.After(time.Second)
	png, err := chromedp.Run(p.ctx, chromedp.CaptureScreenshot())
	check(t, err)
	check(t, os.WriteFile(filepath.Join(*screenshots, "timeline.png"), png, 0o644))
}
