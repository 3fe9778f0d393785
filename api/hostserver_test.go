package api_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// The tests of this file sleep in a bubble.

// spreadAtOnce has no other voters to copy an upload to.
type spreadAtOnce struct{ api.Node }

func (spreadAtOnce) SpreadArtifact(context.Context, artifact.Digest) error { return nil }

// inHostServer serves the handler, over each protocol, in a program's server with timeouts of a second.
func inHostServer(t *testing.T, test func(*testing.T, *testAPI)) {
	var http1, http2 http.Protocols
	http1.SetHTTP1(true)
	http2.SetUnencryptedHTTP2(true)
	for name, protocols := range map[string]*http.Protocols{"HTTP1": &http1, "HTTP2": &http2} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store, err := artifact.Open(t.TempDir())
				if err != nil {
					t.Fatal(err)
				}
				c := nodetest.New(t, nodetest.Config{Nodes: 1, Seed: 1})
				c.WaitReady()
				dial := api.ServeInMemory(t, &http.Server{
					Handler:   socketHandler(spreadAtOnce{c.Node(0)}, api.WithArtifacts(store)),
					Protocols: protocols, ReadTimeout: time.Second, WriteTimeout: time.Second,
				})
				client := &http.Client{Transport: &http.Transport{DialContext: dial, Protocols: protocols}}
				test(t, &testAPI{t: t, node: c.Node(0), url: "http://node", http: client})
			})
		})
	}
}

// trickle sends a request whose body takes d on a connection of its own. It does not wait for the response.
func (s *testAPI) trickle(d time.Duration, path string) {
	body, sender := io.Pipe()
	r, err := http.NewRequestWithContext(s.t.Context(), "PUT", s.url+path, body)
	if err != nil {
		s.t.Fatal(err)
	}
	go func() {
		if resp, err := s.http.Transport.(*http.Transport).Clone().RoundTrip(r); err == nil {
			resp.Body.Close()
		}
	}()
	_, _ = io.WriteString(sender, strings.Repeat(" ", 10_000))
	go func() {
		defer sender.Close()
		for range d / time.Second {
			time.Sleep(time.Second)
			_, _ = io.WriteString(sender, " ")
		}
	}()
	synctest.Wait()
}

func TestHostServer_WaitsOutlastItsWriteTimeout(t *testing.T) {
	inHostServer(t, func(t *testing.T, s *testAPI) {
		session := s.session(longSession)
		(<-s.watch(s.node, session)).ok(200)
		s.call("POST", "/v1/leases/acquire", acquireBody("k", session)).ok(200)
		s.call("POST", "/v1/leases/acquire", acquireBody("k", s.session(longSession), "wait", "15s")).refused(408, "wait_timeout")
		if events := s.call("GET", "/v1/events?timeout=40s", ""); strings.Count(string(events.raw), "still here") != 2 {
			t.Errorf("the stream has %q, want two heartbeats", events.raw)
		}
	})
}

func TestHostServer_QueuedUploadOutlastsItsReadTimeout(t *testing.T) {
	inHostServer(t, func(t *testing.T, s *testAPI) {
		for range 4 {
			s.trickle(3*time.Second, "/v1/artifacts")
		}
		s.call("PUT", "/v1/artifacts", strings.Repeat("x", 2<<20)).ok(200)
	})
}

// The wait for the body budget does not count against the time to send the body.
func TestHostServer_QueuedBodyOutlastsTheBodyTimeout(t *testing.T) {
	inHostServer(t, func(t *testing.T, s *testAPI) {
		s.trickle(8*time.Second, "/v1/groups/first")
		s.trickle(16*time.Second, "/v1/groups/second?timeout=1m")
		s.call("PUT", "/v1/groups/g?timeout=1m", `{"workloads":[]}`+strings.Repeat(" ", 2<<20)).ok(200)
	})
}
