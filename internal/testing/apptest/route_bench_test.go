package apptest

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/load"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// BenchmarkRouteForward compares a request that Route forwards over loopback with one through
// httputil.ReverseProxy. The two take turns, so that other load on the machine affects both alike.
func BenchmarkRouteForward(b *testing.B) {
	content := make([]byte, 1<<20)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		size, _ := strconv.Atoi(r.URL.Query().Get("size"))
		w.Header().Set("Content-Length", strconv.Itoa(size))
		w.Write(content[:size])
	})
	routed := startForwarder(b, handler)
	backend := httptest.NewServer(handler)
	defer backend.Close()
	proxy := httptest.NewServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: backend.Listener.Addr().String()}))
	defer proxy.Close()

	for _, c := range []struct {
		name, method string
		up, down     int
	}{{"small", "GET", 0, 100}, {"1MB-up", "POST", 1 << 20, 100}, {"1MB-down", "GET", 0, 1 << 20}} {
		b.Run(c.name, func(b *testing.B) {
			send := func(base string) time.Duration {
				req, _ := http.NewRequest(c.method, base+"/room/lobby?size="+strconv.Itoa(c.down), bytes.NewReader(content[:c.up]))
				began := time.Now()
				resp, err := proxy.Client().Do(req)
				if err != nil {
					b.Fatal(err)
				}
				defer resp.Body.Close()
				if n, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != http.StatusOK || n != int64(c.down) {
					b.Fatalf("status %d with %d bytes: %v", resp.StatusCode, n, err)
				}
				return time.Since(began)
			}
			send(routed)    // waits for the lease
			const turn = 50 // requests; enough that each side pays for most of its own garbage
			var route, plain []time.Duration
			for b.Loop() {
				for range turn {
					route = append(route, send(routed))
				}
				for range turn {
					plain = append(plain, send(proxy.URL))
				}
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(meanOf(route), "route-µs")
			b.ReportMetric(meanOf(plain), "proxy-µs")
			b.ReportMetric(meanOf(route)/meanOf(plain), "mean-ratio")
			b.ReportMetric(float64(load.Quantile(route, 0.5))/float64(load.Quantile(plain, 0.5)), "median-ratio")
		})
	}
}

// meanOf returns the mean in microseconds.
func meanOf(times []time.Duration) (mean float64) {
	for _, t := range times {
		mean += t.Seconds() * 1e6 / float64(len(times))
	}
	return mean
}

// startForwarder starts two replicas with one shard. It returns the URL of the one that does not own it.
func startForwarder(b *testing.B, handler http.Handler) string {
	addrs, err := localcluster.FreeAddrs(2)
	if err != nil {
		b.Fatal(err)
	}
	var urls [2]string
	owners := make(chan int, 1)
	for i, addr := range addrs {
		mux := http.NewServeMux()
		server := httptest.NewServer(mux)
		b.Cleanup(server.Close)
		urls[i] = server.URL
		app, err := miwnode.New(func(c *miwnode.Config) {
			c.Node.DataDir, c.Logger = b.TempDir(), slog.New(slog.DiscardHandler)
			c.Node.Bind, c.Node.Join, c.Node.BootstrapExpect, c.Node.ServiceURL = addr, addrs[:1], 1-i, server.URL
		})
		if err != nil {
			b.Fatal(err)
		}
		rooms := app.Group("rooms", miwnode.Shards(1), func(ctx context.Context, _ string, l *miwnode.Lease) error {
			select {
			case owners <- i:
			default:
			}
			return miwnode.Serve(ctx, l, handler)
		})
		mux.Handle("/room/{id}", rooms.ByHash().Route(func(r *http.Request) string { return r.PathValue("id") }))
		done := make(chan error)
		go func() { done <- app.Run(b.Context()) }()
		b.Cleanup(func() { <-done })
	}
	return urls[1-<-owners]
}
