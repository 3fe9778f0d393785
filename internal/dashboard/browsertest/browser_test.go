package browsertest

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/heapprofiler"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/memory"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

var screenshots = flag.String("screenshots", "", "write screenshots to this `directory`")

// tab is a page with storage of its own. The test fails if the page logs an error or a warning,
// calls another host, or puts a token into a URL.
type tab struct {
	t   testing.TB
	ctx context.Context

	mu       sync.Mutex
	errors   []string
	requests []string
}

var browser context.Context

func startBrowser() (stop func()) {
	ctx, stop := chromedp.NewExecAllocator(context.Background(), append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath("chromium"), chromedp.NoSandbox, chromedp.DisableGPU, chromedp.IgnoreCertErrors, chromedp.Flag("hide-scrollbars", true),
		chromedp.Flag("no-proxy-server", true), chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.*"))...)
	browser, _ = chromedp.NewContext(ctx)
	if err := chromedp.Do(browser); err != nil {
		stop()
		log.Panicf("start chromium (Debian package chromium): %v", err)
	}
	return stop
}

func newTab(t testing.TB) *tab {
	ctx, closeTab := chromedp.NewContext(browser, chromedp.WithNewBrowserContext())
	p := &tab{t: t, ctx: ctx}
	var listeners sync.WaitGroup
	t.Cleanup(func() {
		closeTab()
		listeners.Wait()
		p.checkLogs()
	})
	p.resize(1280, 800)
	console, requests := chromedp.Console(ctx), chromedp.Events(ctx, network.RequestWillBeSent)
	listeners.Go(func() {
		for m, err := range console {
			if err == nil && m.Type != chromedp.ConsoleDebug && m.Type != chromedp.ConsoleInfo {
				p.record(&p.errors, fmt.Sprintf("%v (%s:%d)", m, m.URL, m.Line+1))
			}
		}
	})
	listeners.Go(func() {
		for r, err := range requests {
			if err == nil {
				p.record(&p.requests, r.Request.URL)
			}
		}
	})
	return p
}

func (p *tab) record(list *[]string, text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	*list = append(*list, text)
}

// checkLogs checks and clears the console and the requests, ignoring messages that contain any of
// the given texts.
func (p *tab) checkLogs(ignored ...string) {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, message := range p.errors {
		if !slices.ContainsFunc(ignored, func(s string) bool { return strings.Contains(message, s) }) {
			p.t.Errorf("console: %s", message)
		}
	}
	for _, url := range p.requests {
		if !strings.HasPrefix(url, "http://127.") && !strings.HasPrefix(url, "https://127.") && !strings.HasPrefix(url, "data:") || strings.Contains(url, "0123456789abcdef") {
			p.t.Errorf("the page requested %s", url)
		}
	}
	p.errors, p.requests = nil, nil
}

func (p *tab) do(actions ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	check(p.t, chromedp.Do(p.ctx, actions...))
}

// eval evaluates an expression, in which each %s stands for an argument as a JavaScript value.
func eval[T any](p *tab, format string, args ...any) T {
	p.t.Helper()
	var values []any
	for _, arg := range args {
		value, _ := json.Marshal(arg)
		values = append(values, value)
	}
	value, err := chromedp.Run(p.ctx, chromedp.Evaluate[T](fmt.Sprintf(format, values...), chromedp.EvalAwaitPromise))
	check(p.t, err)
	return value
}

func (p *tab) resize(width, height int64) { p.do(chromedp.EmulateViewport(width, height)) }

// setTheme sets the theme of the system.
func (p *tab) setTheme(theme string) {
	_, err := chromedp.Call(p.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: theme}}})
	check(p.t, err)
}

func (p *tab) signIn(url, token string) {
	p.t.Helper()
	p.do(chromedp.Navigate(url))
	p.enterToken(token)
	p.see(".connection", "Live")
}

func (p *tab) enterToken(token string) {
	p.t.Helper()
	p.click("input[name=token]")
	eval[bool](p, `(document.activeElement.select(), true)`)
	p.press(token + kb.Enter)
}

// visit follows a route without loading the page again, and waits until its data has arrived.
func (p *tab) visit(route string) {
	p.t.Helper()
	eval[string](p, `location.hash = %s`, route)
	eval[bool](p, `new Promise((done) => setTimeout(() => requestAnimationFrame(() => requestAnimationFrame(() => done(true)))))`)
	p.gone("[aria-busy=true]")
}

// texts returns the visible text of the matching elements, with white space collapsed.
func (p *tab) texts(selector string) []string {
	p.t.Helper()
	return eval[[]string](p, `[...document.querySelectorAll(%s)].map((e) => e.innerText.replace(/\s+/g, " ").trim())`, selector)
}

// see waits until the text of a matching element matches a pattern, and returns its submatches.
func (p *tab) see(selector, pattern string) (match []string) {
	p.t.Helper()
	re := regexp.MustCompile(pattern)
	eventually(p.t, func() error {
		texts := p.texts(selector)
		for _, text := range texts {
			if match = re.FindStringSubmatch(text); match != nil {
				return nil
			}
		}
		return fmt.Errorf("no %s matches %q; they are %q\nthe page is %q", selector, pattern, texts, p.texts("body"))
	})
	return match
}

// gone waits until no element matches.
func (p *tab) gone(selector string) {
	p.t.Helper()
	eventually(p.t, func() error {
		if texts := p.texts(selector); len(texts) > 0 {
			return fmt.Errorf("%s is still there: %q", selector, texts)
		}
		return nil
	})
}

// click clicks an element with the mouse, once it is enabled. A live update can move the element
// between the measurement and the click, so a click that would miss is suppressed and repeated.
func (p *tab) click(selector string) {
	p.t.Helper()
	eventually(p.t, func() error {
		at := eval[[]float64](p, `((selector) => {
			const e = document.querySelector(selector);
			if (!e || e.matches(":disabled, [aria-disabled=true]")) return [];
			window.hit = false;
			addEventListener("click", (c) => (window.hit = c.target.closest(selector) === e) || (c.stopPropagation(), c.preventDefault()), {capture: true, once: true});
			e.scrollIntoView({block: "center", inline: "center"});
			const box = e.getBoundingClientRect();
			return [box.x + box.width / 2, box.y + box.height / 2];
		})(%s)`, selector)
		if len(at) == 2 {
			if p.do(chromedp.MouseClickXY(at[0], at[1])); eval[bool](p, `window.hit`) {
				return nil
			}
		}
		return fmt.Errorf("cannot click %s; the page is %q", selector, p.texts("body"))
	})
}

func (p *tab) press(keys string) { p.do(chromedp.KeyEvent(keys)) }

// shortcut presses a key whose character the page may suppress. press always types it.
func (p *tab) shortcut(key string) {
	_, err := chromedp.Call(p.ctx, input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: input.DispatchKeyEventTypeKeyDown, Key: key, Text: key})
	check(p.t, err)
}

// open clicks the button of an action.
func (p *tab) open(action string) {
	p.t.Helper()
	p.click(fmt.Sprintf("button[aria-label=%q]", action))
	p.see("dialog h2", "^"+regexp.QuoteMeta(action)+`\?$`)
}

func (p *tab) confirm() {
	p.t.Helper()
	p.click("dialog [type=submit]")
	p.gone("dialog")
}

// act opens an action and confirms it.
func (p *tab) act(action string) {
	p.t.Helper()
	p.open(action)
	p.confirm()
}

// memory returns the page's JavaScript heap in MB, and its DOM objects, after a garbage collection.
func (p *tab) memory() (float64, memory.GetDOMCountersResult) {
	_, err := chromedp.Call(p.ctx, heapprofiler.CollectGarbage, cdp.Empty{})
	check(p.t, err)
	heap, err := chromedp.Call(p.ctx, runtime.GetHeapUsage, cdp.Empty{})
	check(p.t, err)
	dom, err := chromedp.Call(p.ctx, memory.GetDOMCounters, cdp.Empty{})
	check(p.t, err)
	return heap.UsedSize / 1e6, dom
}

// screenshot saves the page in both themes if -screenshots is set.
func (p *tab) screenshot(name string) {
	if *screenshots == "" {
		return
	}
	for _, theme := range []string{"dark", "light"} {
		p.setTheme(theme)
		eval[bool](p, `new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(() => done(true))))`)
		png, err := chromedp.Run(p.ctx, chromedp.FullScreenshot(100))
		check(p.t, err)
		check(p.t, os.WriteFile(filepath.Join(*screenshots, name+"-"+theme+".png"), png, 0o644))
	}
}

// pointAtLastRow moves the mouse to a fraction of the width of the timeline's last row.
func (p *tab) pointAtLastRow(fraction float64) {
	at := eval[[]float64](p, `((lanes) => {
		lanes.scrollIntoView({block: "center"});
		const box = lanes.getBoundingClientRect();
		return [box.left + %s * box.width, box.bottom - 15];
	})(document.querySelector(".lanes"))`, fraction)
	p.do(chromedp.MouseEvent(chromedp.MouseMoved, at[0], at[1]))
}
