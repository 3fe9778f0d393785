package browsertest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"

	"github.com/miwnode/miwnode/internal/wire"
)

// repeat calls f at an interval until the benchmark ends.
func repeat(b *testing.B, interval time.Duration, f func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() {
		for tick := time.Tick(interval); ; f() {
			select {
			case <-tick:
			case <-ctx.Done():
				return
			}
		}
	})
	b.Cleanup(func() {
		cancel()
		done.Wait()
	})
}

func openSession(b *testing.B, c *cluster, name string) string {
	id := call[wire.Session](c, "POST", "/v1/sessions", object{"ttl": "60s", "name": name, "instance": true}).SessionID
	repeat(b, 10*time.Second, func() {
		if err := c.try("node-2", "POST", "/v1/sessions/"+id+"/keepalive", nil, nil); err != nil {
			b.Error(err)
		}
	})
	return id
}

// largeCluster has 10,000 workloads, owned by ten clients.
func largeCluster(b *testing.B) (*cluster, *tab) {
	c := startCluster(b)
	var workloads []object
	for i := range 10000 {
		workloads = append(workloads, object{"key": fmt.Sprintf("tenant-%05d", i)})
	}
	call[object](c, "PUT", "/v1/groups/tenants", object{"workloads": workloads[:1]})
	for i := range 10 {
		call[object](c, "POST", "/v1/groups/tenants/join", object{"session_id": openSession(b, c, fmt.Sprint("client-", i))})
	}
	call[object](c, "PUT", "/v1/groups/tenants", object{"workloads": workloads})
	p := newTab(b)
	p.signIn(c.url("node-1")+"/ui/", adminToken)
	p.see(".tile", "10,000 of 10,000 owned")
	return c, p
}

var largeViews = []struct{ name, route, last string }{
	{"overview", "", ".timeline"}, {"timeline", "timeline", ".timeline"}, {"leases", "leases", ".pager"}, {"group", "groups/tenants", ".actions"},
}

// BenchmarkFirstView measures, with an empty cache, the time from the start of the navigation to
// the frame after the one in which a view has all its data.
func BenchmarkFirstView(b *testing.B) {
	c, p := largeCluster(b)
	_, err := chromedp.Call(p.ctx, network.SetCacheDisabled, network.SetCacheDisabledParams{CacheDisabled: true})
	check(b, err)
	_, err = chromedp.Call(p.ctx, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{Source: `
		window.complete = new Promise((done) => new MutationObserver(() => {
			if (document.querySelector(decodeURIComponent(location.search.slice(1)) || "none") && !document.querySelector("[aria-busy=true]")) {
				requestAnimationFrame(() => done(performance.now()));
			}
		}).observe(document, {subtree: true, childList: true, attributes: true}))`})
	check(b, err)
	for _, view := range largeViews {
		b.Run(view.name, func(b *testing.B) {
			var times []float64
			for b.Loop() {
				p.do(chromedp.Navigate("about:blank"), chromedp.Navigate(c.url("node-1")+"/ui/?"+view.last+"#/"+view.route))
				times = append(times, eval[float64](p, `complete`))
			}
			slices.Sort(times)
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(times[len(times)/2], "median-ms")
			b.ReportMetric(times[len(times)-1], "max-ms")
		})
	}
}

// BenchmarkStreaming changes the view every 2 s while a client acquires and releases new keys. Each
// iteration takes about a minute, and logs the page's memory after a garbage collection.
func BenchmarkStreaming(b *testing.B) {
	c, p := largeCluster(b)
	session := openSession(b, c, "churn")
	var pairs atomic.Int64
	repeat(b, 4*time.Millisecond, func() {
		var grant wire.Acquired
		err := c.try("node-2", "POST", "/v1/leases/acquire", object{"session_id": session, "key": fmt.Sprint("job-", pairs.Add(1))}, &grant)
		if err == nil {
			err = c.try("node-2", "POST", "/v1/leases/release", object{"session_id": session, "key": grant.Key, "token": grant.Token}, nil)
		}
		if err != nil {
			b.Error(err)
		}
	})
	var heaps []float64
	for tick := time.Tick(2 * time.Second); b.Loop(); {
		for range 6 {
			for _, route := range []string{"events", "timeline", "leases", "groups/tenants", ""} {
				p.visit("#/" + route)
				<-tick
			}
		}
		heap, dom := p.memory()
		heaps = append(heaps, heap)
		b.Logf("after %d events: %.1f MB of heap, %d DOM nodes, %d listeners", 2*pairs.Load(), heap, dom.Nodes, dom.JsEventListeners)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(heaps[len(heaps)-1]/heaps[0], "last/first-heap")
}
