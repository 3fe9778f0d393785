package browsertest

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/miwnode/miwnode/jepsen"
)

// TestTortureReport checks that the timeline also works in the single file of a report.
func TestTortureReport(t *testing.T) {
	t.Parallel()
	const s = time.Second
	h := &jepsen.History{
		Meta: jepsen.Meta{Name: "torture", Nodes: []string{"n1", "n2", "n3"}, Length: 20 * s, Bounds: jepsen.Bounds{Wanted: []string{"mailer"}}},
		Runs: []jepsen.Run{
			{Key: "mailer", Node: "n1", Proc: "n1", Token: 1, Start: s, Stop: 9 * s},
			{Key: "mailer", Node: "n2", Proc: "<u>", Token: 2, Start: 8 * s, Stop: 20 * s},
		},
		Windows: []jepsen.Window{{Fault: "crash", Nodes: []string{"n3"}, From: 12 * s, To: 14 * s}},
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if err := (&jepsen.Report{History: h, Verdicts: jepsen.CheckProcesses(h)}).WriteHTML(w); err != nil {
			t.Error(err)
		}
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
