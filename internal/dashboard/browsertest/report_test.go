package browsertest

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

// TestTortureReport checks that the timeline also works in the single file of a report.
func TestTortureReport(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	const history = `{"type": "meta", "meta": {"name": "torture", "nodes": ["n1", "n2", "n3"], "length": 20000000000, "bounds": {"wanted": ["mailer"]}, "setup": {}}}
{"type": "run", "run": {"key": "mailer", "node": "n1", "proc": "n1", "token": 1, "start": 1000000000, "stop": 9000000000}}
{"type": "run", "run": {"key": "mailer", "node": "n2", "proc": "<u>", "token": 2, "start": 8000000000, "stop": 20000000000}}
{"type": "window", "window": {"fault": "crash", "nodes": ["n3"], "from": 12000000000, "to": 14000000000}}`
	if err := os.WriteFile(filepath.Join(dir, "history.jsonl"), []byte(history), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(binary, "torture", "--check", dir).CombinedOutput(); !strings.Contains(string(out), "guarantees violated") {
		t.Fatalf("torture --check: %v\n%s", err, out)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.ServeFile(w, r, filepath.Join(dir, "report.html")) // also as the icon that the browser requests
	}))
	defer server.Close()
	p := newTab(t)
	p.do(chromedp.Navigate(server.URL))
	p.see(".labels", "calls/s leader n1 n2 n3 mailer$")
	p.pointAtLastRow(0.9)
	p.see(".tip", "^mailer in <u> token 2 .* overlaps the previous run by 1 s$")
	p.screenshot("report")

	p.click("[aria-label='Zoom in']") // shows 5 s to 15 s
	p.click(".lanes")
	p.press("+") // 7 s to 13 s
	p.pointAtLastRow(0.05)
	p.see(".tip", "^mailer in n1 token 1")
	p.pointAtLastRow(0.36)
	p.see(".tip", "^mailer in <u> token 2")
}
