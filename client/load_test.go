package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/internal/wire"
)

// The tests of this file sleep in a bubble.

func putGroup(p *process, keys ...string) {
	g := Group{Name: "g"}
	for _, key := range keys {
		g.Workloads = append(g.Workloads, Workload{Key: key})
	}
	must(p.cluster.t, p.PutGroup(p.cluster.t.Context(), g))
}

func (c *cluster) stored(key string) fsm.Workload {
	g, _ := c.Node(c.WaitLeader()).View().Group("g")
	w, _ := g.Workload(key)
	return w
}

func isLoads(_ int, r *http.Request) bool { return strings.HasSuffix(r.URL.Path, "/loads") }

// recordLoads applies f to the requests with samples, and returns a channel that receives them.
func (p *process) recordLoads(f fault) <-chan wire.LoadsRequest {
	requests := make(chan wire.LoadsRequest, 100)
	p.inject(when(isLoads, func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		body, _ := io.ReadAll(r.Body)
		var req wire.LoadsRequest
		if err := json.Unmarshal(body, &req); err != nil {
			p.cluster.t.Error(err)
		}
		requests <- req
		r.Body = io.NopCloser(bytes.NewReader(body))
		return f(node, r, serve)
	}))
	return requests
}

// addPerSecond returns work that adds rate(workload) each second, unless that is 0.
func addPerSecond(rate func(workload string) float64) WorkloadFunc {
	return func(ctx context.Context, workload string, l *Lease) error {
		for l.Sleep(ctx, time.Second) {
			if n := rate(workload); n != 0 {
				l.AddLoad(n)
			}
		}
		return nil
	}
}

func TestAddLoad_MovesWork(t *testing.T) {
	testenv.SkipSlow(t)
	inCluster(t, func(t *testing.T, c *cluster) {
		a, b := c.client(Config{Name: "a"}), c.client(Config{Name: "b"})
		keys := strings.Split("0123456789", "")
		putGroup(a, keys...)
		var running, heavy sync.Map
		work := func(ctx context.Context, workload string, l *Lease) error {
			if _, twice := running.LoadOrStore(workload, true); twice {
				t.Errorf("%s runs twice", workload)
			}
			defer running.Delete(workload)
			return addPerSecond(func(workload string) float64 {
				if _, ok := heavy.Load(workload); ok {
					return 100
				}
				return 1
			})(ctx, workload, l)
		}
		join(a, Member{Group: "g"}, work)
		join(b, Member{Group: "g"}, work)
		time.Sleep(20 * time.Second)

		// The counts are even, and one member has all four heavy workloads.
		first, count := c.stored("0").Lease.SessionID, 0
		for _, key := range keys {
			if c.stored(key).Lease.SessionID == first {
				if count++; count <= 4 {
					heavy.Store(key, true)
				}
			}
		}
		equal(t, "workloads of the first member", count, 5)
		time.Sleep(3 * time.Minute)
		loads, tokens := map[string]int{}, map[string]uint64{}
		for _, key := range keys {
			w := c.stored(key)
			tokens[key] = w.Lease.Token
			if _, ok := heavy.Load(key); ok {
				loads[w.Lease.SessionID]++
				equal(t, "load of a heavy workload", math.Round(w.Load.Rate/10), 10)
			}
		}
		equal(t, "heavy workloads of the first member", loads[first], 2)

		time.Sleep(10 * time.Minute)
		for key, token := range tokens {
			equal(t, "token after ten minutes", c.stored(key).Lease.Token, token)
		}
	})
}

func TestAddLoad_Samples(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		putGroup(p, "busy", "idle")
		requests, leases := p.recordLoads(passOn), make(chan *Lease, 1)
		join(p, Member{Group: "g"}, func(ctx context.Context, workload string, l *Lease) error {
			if workload == "busy" {
				leases <- l
			}
			<-ctx.Done()
			return nil
		})
		busy := <-leases
		next := func() map[string]wire.LoadSample {
			samples := map[string]wire.LoadSample{}
			for _, s := range (<-requests).Samples {
				samples[s.Workload] = s
			}
			time.Sleep(time.Second) // for the response
			return samples
		}

		(*Lease)(nil).AddLoad(1)
		p.take("no group").AddLoad(1)
		for _, ignored := range []float64{-1, math.NaN(), math.Inf(1)} {
			busy.AddLoad(ignored)
		}
		time.Sleep(time.Minute)
		equal(t, "requests before the first AddLoad", len(requests), 0)

		busy.AddLoad(0)
		got := next()
		equal(t, "samples", len(got), 2)
		equal(t, "token", got["busy"].Token, busy.Token())
		equal(t, "the first sample begins at the grant", got["idle"].Seconds >= 60, true)
		equal(t, "a report of 0", *got["busy"].Amount, 0)
		equal(t, "no report", got["idle"].Amount, nil)
		equal(t, "first meter", len(got["busy"].Meter), 0)

		requests = p.recordLoads(loseResponse)
		busy.AddLoad(1.5)
		busy.AddLoad(2)
		lost := next()["busy"]
		equal(t, "amount", *lost.Amount, 3.5)
		equal(t, "has a meter", len(lost.Meter) > 0, true)

		requests = p.recordLoads(passOn)
		busy.AddLoad(4)
		got = next()
		equal(t, "amount after a failure", *got["busy"].Amount, 4)
		equal(t, "seconds after a failure", math.Round(got["busy"].Seconds), 10)
		equal(t, "meter after a failure", string(got["busy"].Meter), string(lost.Meter))
		equal(t, "meter after a success is the same", bytes.Equal(next()["busy"].Meter, lost.Meter), false)

		// The member goes on without the workload that has called AddLoad, and in a new session.
		putGroup(p, "idle")
		c.call("DELETE", "/v1/sessions/"+busy.s.id, "", nil)
		time.Sleep(30 * time.Second)
		got = next()
		equal(t, "samples in the next session", len(got), 1)
		equal(t, "token in the next session", got["idle"].Token, c.token("g/idle"))
	})
}

func TestAddLoad_FailuresDoNotAffectTheWork(t *testing.T) {
	testenv.SkipSlow(t)
	for name, f := range map[string]fault{
		"no route":     respond(404, `{"error":{"code":"not_found","message":"no such route"}}`),
		"wrong method": respond(405, "Method Not Allowed"),
		"no meters":    respond(200, "{}"),
		"hangs":        hang,
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				p := c.client(Config{})
				var warnings bytes.Buffer
				p.cfg.Logger = slog.New(slog.NewTextHandler(&warnings, nil))
				putGroup(p, "a")
				requests := p.recordLoads(f)
				var runs atomic.Int64
				leave := join(p, Member{Group: "g"}, func(ctx context.Context, _ string, l *Lease) error {
					runs.Add(1)
					l.AddLoad(1)
					<-ctx.Done()
					return nil
				})
				for range 10 {
					<-requests
				}
				equal(t, "ten requests take 100 s", time.Since(c.began) >= 100*time.Second, true)
				began := time.Now()
				leave()
				equal(t, "leaves at once", time.Since(began) < time.Second, true)
				equal(t, "token after leaving", c.token("g/a"), 0)
				equal(t, "runs", runs.Load(), 1)
				equal(t, "log", warnings.String(), "")
			})
		})
	}
}

func TestJoin_ProfileLabel(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		putGroup(p, "labelled")
		got := make(chan string, 1)
		join(p, Member{Group: "g"}, func(ctx context.Context, _ string, _ *Lease) error {
			var profile strings.Builder
			_ = pprof.Lookup("goroutine").WriteTo(&profile, 1)
			label, _ := pprof.Label(ctx, "miw_key")
			got <- fmt.Sprint(label, " ", strings.Contains(profile.String(), `"miw_key":"g/labelled"`))
			<-ctx.Done()
			return nil
		})
		equal(t, "label of the context and the goroutine", <-got, "g/labelled true")
	})
}

func BenchmarkAddLoad(b *testing.B) {
	var l Lease
	b.Run("serial", func(b *testing.B) {
		for b.Loop() {
			l.AddLoad(1)
		}
	})
	b.Run("parallel", func(b *testing.B) {
		b.RunParallel(func(pb *testing.PB) {
			for pb.Next() {
				l.AddLoad(1)
			}
		})
	})
}
