// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// wantResponse calls the API of node 0.
func wantResponse(t *testing.T, c *miwtest.Cluster, route, body string, status int, text string) {
	t.Helper()
	const token = "0123456789abcdef"
	method, path, _ := strings.Cut(route, " ")
	w := serve(api.Handler(c.Node(0).Node, api.WithToken(token)), method, path, token, body)
	if w.Code != status || !strings.Contains(w.Body.String(), text) {
		t.Fatalf("%s %s: got %d %s, want %d with %q", route, body, w.Code, w.Body, status, text)
	}
}

const pauseRoute, resumeRoute = "POST /v1/singletons/pause", "POST /v1/singletons/resume"

// pauseLines counts the log records that report ann's pause.
type pauseLines struct{ atomic.Int32 }

func (c *pauseLines) Write(p []byte) (int, error) {
	if s := string(p); strings.Contains(s, `INFO msg="singleton is paused`) && strings.Contains(s, "by=ann reason=runaway") {
		c.Add(1)
	}
	return len(p), nil
}

func TestSingletonPause_LastsUntilTheResume(t *testing.T) {
	t.Parallel()
	var logged pauseLines
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Singleton("mail/out", hold)
			return app.Run(ctx)
		})
		c.WaitOwned("mail/out")
		wantResponse(t, c, pauseRoute, `{"key": "mail/out", "by": "ann", "reason": "runaway"}`, 202, "")
		time.Sleep(20 * time.Second)
		if n := logged.Load(); n != 3 {
			t.Errorf("the pause was logged %d times, want once by each replica", n)
		}
		for i := range c.Len() {
			c.Stop(i)
			c.Start(i)
			c.WaitReady()
		}
		time.Sleep(20 * time.Second)
		wantAttention(t, c)
		for _, route := range []string{"GET /v1/status", "GET /v1/leases?prefix=mail", "GET /v1/singletons/why?key=mail/out"} {
			wantResponse(t, c, route, "", 200, "runaway")
		}
		wantResponse(t, c, "GET /metrics", "", 200, "miw_singletons_paused 1\n")
		if runs := c.Runs("mail/out"); len(runs) != 1 || c.Owner("mail/out") >= 0 {
			t.Fatalf("runs during the pause: %v", runs)
		}
		wantResponse(t, c, resumeRoute, `{"key": "mail/out"}`, 202, "")
		c.WaitOwned("mail/out")
		wantResponse(t, c, "GET /v1/history?key=mail/out", "", 200, `"idle"`)
	}, func(c *miwtest.Config) { c.Log = slog.New(slog.NewTextHandler(&logged, nil)) })
}

// The Runner has RebalanceImmediate, which does not apply to a pause.
func TestSingletonPause_DrainsARunnerAndExpires(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var runs atomic.Int32
		c.Node(0).Go(coord.NewRunner(c.Node(0), "a/b", func(ctx context.Context, l *coord.Lease) error {
			first := runs.Add(1) == 1
			<-l.Draining()
			asked := time.Now()
			<-ctx.Done()
			if took := time.Since(asked); first && (took != 3*time.Second || !errors.Is(context.Cause(ctx), coord.ErrPaused)) {
				t.Errorf("cancelled after %v with %v", took, context.Cause(ctx))
			}
			return nil
		}, func(c *coord.RunnerConfig) { c.Drain.Timeout = 3 * time.Second }).Run)
		c.WaitOwned("a/b")
		wantResponse(t, c, pauseRoute, `{"key": "a/b", "expires_in": "5s"}`, 202, "")
		wantResponse(t, c, pauseRoute, `{"key": "a/b", "expires_in": "20s"}`, 202, "")
		time.Sleep(15 * time.Second)
		wantResponse(t, c, "GET /v1/singletons/why?key=a/b", "", 200, `"paused"`)
		c.StepDown()
		c.Until(time.Minute, "the pause expires", func() bool { return runs.Load() == 2 })
	})
}

func backOffForAnHour(c *miwnode.SingletonConfig) {
	c.Backoff.Initial, c.Backoff.Max = time.Hour, time.Hour
}

func TestSingletonPause_EndsTheBackoffOfAFailingSingleton(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var runs atomic.Int32
		app := c.Node(1).App()
		app.Singleton("mailer", func(context.Context, *miwnode.Lease) error { runs.Add(1); return errors.New("no database") }, backOffForAnHour)
		c.Node(1).Go(app.Run)
		time.Sleep(10 * time.Second)
		wantAttention(t, c, "failing mailer")
		wantResponse(t, c, "GET /v1/singletons/why?key=mailer", "", 200, "no database")
		wantResponse(t, c, pauseRoute, `{"key": "mailer"}`, 202, "")
		time.Sleep(15 * time.Second)
		wantAttention(t, c)
		wantResponse(t, c, resumeRoute, `{"key": "mailer"}`, 202, "")
		c.Until(5*time.Second, "it runs again", func() bool { return runs.Load() == 2 })
	})
}

func TestSingletonPause_RefusesAOnce(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for name, work := range map[string]coord.Func{
		"running": hold,
		"failing": func(context.Context, *miwnode.Lease) error { return errors.New("no database") },
		"done":    func(context.Context, *miwnode.Lease) error { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				app := c.Node(1).App()
				app.Once("migrate", work, backOffForAnHour)
				c.Node(1).Go(app.Run)
				time.Sleep(30 * time.Second)
				wantResponse(t, c, pauseRoute, `{"key": "migrate"}`, 409, "it is a Once")
				wantResponse(t, c, resumeRoute, `{"key": "migrate"}`, 409, "it is a Once")
				wantResponse(t, c, "GET /v1/singletons/why?key=migrate", "", 409, "it is a Once")
				wantResponse(t, c, "GET /v1/singletons/why?key=migrate&any=1", "", 400, "must be true or false")
				wantResponse(t, c, "GET /v1/singletons/why?key=migrate&any=true", "", map[bool]int{true: 409, false: 200}[name == "done"], "it is a Once")
			})
		})
	}
}
