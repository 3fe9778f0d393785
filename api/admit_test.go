package api_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

// directNode applies commands to a state without raft. Its handler accepts each role's name as a
// token, and the state has the session "s".
type directNode struct {
	api.Node
	t       *testing.T
	handler http.Handler
	mu      sync.Mutex
	state   *fsm.State
	view    atomic.Pointer[fsm.View]
}

func newDirectNode(t *testing.T, opts ...api.Option) *directNode {
	n := &directNode{t: t, state: fsm.NewState()}
	n.handler = api.Handler(n, append(opts, api.WithToken("admin"), api.WithReadToken("read"), api.WithClientToken("client"))...)
	n.apply(&fsm.InitCluster{ClusterId: "c", Version: fsm.Version})
	n.apply(&fsm.OpenSession{SessionId: "s", TtlMs: 10_000})
	return n
}

func (n *directNode) View() *fsm.View                           { return n.view.Load() }
func (n *directNode) Metrics() node.Gatherer                    { return prometheus.NewRegistry() }
func (n *directNode) Healthy() error                            { return nil }
func (n *directNode) Closing() <-chan struct{}                  { return nil }
func (n *directNode) Watch(...string) (<-chan struct{}, func()) { return nil, func() {} }

func (n *directNode) Read(context.Context, node.Consistency) (*fsm.View, node.Freshness, error) {
	return n.View(), node.Freshness{}, nil
}

func (n *directNode) KeepAlive(context.Context, string) (node.KeepAliveResponse, error) {
	return node.KeepAliveResponse{TTL: 10 * time.Second}, nil
}

func (n *directNode) Propose(_ context.Context, op fsm.Op, _ ...node.ProposeOption) (*fsm.Result, error) {
	return n.apply(op), nil
}

func (n *directNode) KeepAliveAll(_ context.Context, ids []string, done func(int, node.KeepAliveResponse, error)) {
	for i := range ids {
		done(i, node.KeepAliveResponse{TTL: 10 * time.Second}, nil)
	}
}

func (n *directNode) ProposeAll(_ context.Context, ops []fsm.Op, done func(int, *fsm.Result, error), _ ...node.ProposeOption) {
	for i, op := range ops {
		done(i, n.apply(op), nil)
	}
}

func (n *directNode) apply(op fsm.Op) *fsm.Result {
	n.mu.Lock()
	defer n.mu.Unlock()
	batch := &fsm.Batch{Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(op)}}}}
	result := n.state.Apply(n.state.View().Revision()+1, 1, batch).Proposals[0].Results[0]
	if err := fsm.ResultErr(result); err != nil {
		n.t.Error(err)
	}
	n.view.Store(n.state.View())
	return result
}

// withLeases gives the session 1,000 leases with the longest keys.
func (n *directNode) withLeases() *directNode {
	for i := range 1000 {
		n.apply(&fsm.Acquire{Key: fmt.Sprintf("%0512d", i), SessionId: "s"})
	}
	return n
}

// as returns the handler for requests with a role.
func (n *directNode) as(role string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Authorization", "Bearer "+role)
		n.handler.ServeHTTP(w, r)
	})
}

// slowReader accepts the first kilobyte of a response, and the rest once finish is called.
type slowReader struct {
	*httptest.ResponseRecorder
	deadline     time.Time
	blocked      int // the length of the write that waits
	resume, done chan struct{}
}

func (r *slowReader) SetWriteDeadline(t time.Time) error {
	r.deadline = t
	return nil
}

func (r *slowReader) Write(b []byte) (int, error) {
	if r.Body.Len()+len(b) > 1000 {
		r.blocked = len(b)
		select {
		case <-r.resume:
		case <-time.After(time.Until(r.deadline)):
			return 0, os.ErrDeadlineExceeded
		}
	}
	return r.ResponseRecorder.Write(b)
}

func (r *slowReader) finish() []byte {
	close(r.resume)
	<-r.done
	return r.Body.Bytes()
}

// unread sends a request count times, and reads none of the responses.
func (n *directNode) unread(count int, role, method, path string) (readers []*slowReader) {
	for range count {
		r := &slowReader{ResponseRecorder: httptest.NewRecorder(), resume: make(chan struct{}), done: make(chan struct{})}
		go func() {
			defer close(r.done)
			n.as(role).ServeHTTP(r, httptest.NewRequest(method, path, nil))
		}()
		n.t.Cleanup(func() { <-r.done })
		synctest.Wait()
		readers = append(readers, r)
	}
	return readers
}

func TestResponses_UnreadOnesFillOnlyTheirBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newDirectNode(t).withLeases()
		token := n.apply(&fsm.Acquire{Key: "k", SessionId: "s"}).Token
		client := n.as("client")
		n.unread(25, "client", "GET", "/v1/leases")
		expect(t, client, "GET /v1/leases", 429, "budget of 32 MiB")
		expect(t, client, "GET /v1/leases?limit=200", 200, "")
		n.unread(10, "client", "GET", "/v1/leases?limit=200")
		expect(t, client, "GET /v1/leases?limit=200", 429, "budget of 8 MiB")

		expect(t, n.as("admin"), "GET /v1/leases", 200, "0999")
		expect(t, n.as("read"), "GET /v1/leases", 200, "0999")
		expect(t, client, "GET /healthz", 200, "")
		expect(t, client, "GET /v1/leases?key=k", 200, "held")
		expect(t, client, "POST /v1/sessions/s/keepalive", 200, "0999")
		expect(t, client, "POST /v1/leases/release "+tokenBody("k", token, "session_id", "s"), 200, "")

		time.Sleep(30 * time.Second)
		expect(t, client, "GET /v1/leases", 200, "0999")
	})
}

func TestResponses_QueueWhileOthersAreRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for i, r := range newDirectNode(t).withLeases().unread(30, "read", "GET", "/v1/leases") {
			time.Sleep(400 * time.Millisecond)
			if body := r.finish(); r.Code != 200 || !strings.HasSuffix(string(body), "}]}\n") {
				t.Errorf("response %d: %d %.200s", i, r.Code, body)
			}
		}
	})
}

func TestResponses_UnreadOnesHoldNoView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newDirectNode(t).withLeases()
		old := weak.Make(n.View())
		n.unread(25, "admin", "GET", "/v1/leases")
		n.unread(15, "admin", "POST", "/v1/sessions/s/keepalive")
		if stream := n.unread(1, "admin", "GET", "/v1/events?since=0")[0]; stream.blocked > 10_000 {
			t.Errorf("the stream holds %d bytes", stream.blocked)
		}
		n.apply(&fsm.Acquire{Key: "k", SessionId: "s"})
		if runtime.GC(); old.Value() != nil {
			t.Error("the old view is still in memory")
		}
	})
}

func TestResponses_KeepAliveWithoutBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newDirectNode(t).withLeases()
		readers := n.unread(20, "client", "POST", "/v1/sessions/s/keepalive")
		time.Sleep(1001 * time.Millisecond)
		streamed := readers[19].finish()
		n.apply(&fsm.Acquire{Key: "k", SessionId: "s"})
		if copied := readers[0].finish(); string(streamed) != string(copied) || strings.Count(string(copied), "held") != 1000 {
			t.Errorf("the streamed list has %d bytes and the copied one %d; want the same 1000 leases", len(streamed), len(copied))
		}
		time.Sleep(4 * time.Second)
		if r := readers[18]; string(r.finish()) != string(streamed) || time.Until(r.deadline) > time.Second {
			t.Errorf("a list that changed while it was streamed has %d bytes and %v left; want the old list and deadline", r.Body.Len(), time.Until(r.deadline))
		}
		time.Sleep(time.Second)
		if r := readers[17]; json.Valid(r.finish()) || r.deadline.After(time.Now()) {
			t.Error("an old list that was not read in time was not aborted")
		}
	})
}

func TestResponses_PagesEndBySize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newDirectNode(t)
		labels := map[string]string{}
		for i := range fsm.MaxLabels {
			labels[fmt.Sprint(i)] = strings.Repeat("x", fsm.MaxLabelValueBytes)
		}
		for i := range 360 {
			n.apply(&fsm.OpenSession{SessionId: fmt.Sprint(i), InstanceId: fmt.Sprint(i), TtlMs: 10_000, Labels: fsm.LabelsOf(labels)})
		}
		first := string(n.unread(1, "read", "GET", "/v1/instances")[0].finish())
		_, next, paged := strings.Cut(first, `"next":`)
		second := string(n.unread(1, "read", "GET", "/v1/instances?after="+strings.Trim(next, "\"}\n"))[0].finish())
		if got := strings.Count(first, "instance_id") + strings.Count(second, "instance_id"); !paged || got != 360 {
			t.Errorf("got %d instances, paged: %v; want 360 in two pages", got, paged)
		}
	})
}

// slowCollector takes three seconds.
type slowCollector struct{}

func (slowCollector) Describe(chan<- *prometheus.Desc) {}
func (slowCollector) Collect(chan<- prometheus.Metric) { time.Sleep(3 * time.Second) }

func TestResponses_BuiltOneAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := prometheus.NewRegistry()
		slow.MustRegister(slowCollector{})
		n := newDirectNode(t, api.WithMetrics(slow))
		n.unread(2, "read", "GET", "/metrics")
		expect(t, n.as("read"), "GET /v1/leases?timeout=1s", 200, "")
		expect(t, n.as("read"), "GET /metrics", 429, "to be built")
		expect(t, n.as("read"), "GET /metrics", 200, "")
	})
}

func TestResponses_LongErrorsAreShortened(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		readers := newDirectNode(t).unread(12, "none", "GET", "/"+strings.Repeat("x", 60_000))
		if first, last := readers[0], readers[11]; first.blocked < 60_000 || last.blocked > 2000 || last.Code != 404 {
			t.Errorf("the first error has %d bytes, and the last %d with status %d", first.blocked, last.blocked, last.Code)
		}
	})
}
