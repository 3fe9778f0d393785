package api_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

// stream opens an event stream and returns a function that reads the next event.
func (s *testAPI) stream(ctx context.Context, path string, header ...string) func() admin.StreamEvent {
	s.t.Helper()
	req, err := http.NewRequestWithContext(ctx, "GET", s.url+path, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	resp, err := s.http.Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { resp.Body.Close() })
	if got := resp.Header.Get("Content-Type"); resp.StatusCode != 200 || got != "text/event-stream" {
		s.t.Fatalf("status %d, content type %q", resp.StatusCode, got)
	}
	lines := bufio.NewScanner(resp.Body)
	return func() admin.StreamEvent {
		s.t.Helper()
		var e admin.StreamEvent
		for lines.Scan() {
			name, value, _ := strings.Cut(lines.Text(), ": ")
			switch name {
			case "id":
				e.ID = value
			case "event":
				e.Type = value
			case "data":
				e.Data = []byte(value)
			case "":
				if e.Type != "" {
					return e
				}
			}
		}
		s.t.Fatalf("the stream ended: %v", lines.Err())
		return e
	}
}

func dataOf(t *testing.T, e admin.StreamEvent) wire.Event {
	t.Helper()
	var v wire.Event
	if err := json.Unmarshal(e.Data, &v); err != nil {
		t.Fatal(err)
	}
	if v.Type != e.Type || fmt.Sprintf("%d.%d", v.Revision, v.Position) != e.ID {
		t.Fatalf("event %s, id %s has the data %s", e.Type, e.ID, e.Data)
	}
	return v
}

func TestEvents(t *testing.T) {
	n := startReady(t)
	s := serve(t, n)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()

	all := s.stream(ctx, "/v1/events?since=0")
	var seen []string
	for !slices.Contains(seen, "instance.joined") {
		seen = append(seen, all().Type)
	}
	for _, kind := range []string{"leader.changed", "session.opened"} {
		if !slices.Contains(seen, kind) {
			t.Errorf("no %s in %v", kind, seen)
		}
	}
	now := s.stream(ctx, "/v1/events")
	leases := s.stream(ctx, "/v1/events?type=lease.*")
	only := s.stream(ctx, "/v1/events?key=k2&type=lease.granted,lease.ended")

	a := s.session(`{"ttl": "30s", "name": "a"}`)
	token := s.call("POST", "/v1/leases/acquire", acquireBody("k1", a)).ok(200).number("token")
	s.call("POST", "/v1/leases/release", tokenBody("k1", token, "session_id", a)).ok(200)
	token2 := s.call("POST", "/v1/leases/acquire", acquireBody("k2", a)).ok(200).number("token")

	if e := now(); e.Type != "session.opened" {
		t.Errorf("a reader from now on first got %s", e.Type)
	}
	granted := leases()
	if v := dataOf(t, granted); v.Type != "lease.granted" || v.Key != "k1" || v.Token != token || v.Name != "a" || v.NodeID != "n1" || v.At.IsZero() {
		t.Errorf("got %s", granted.Data)
	}
	ended := leases()
	if v := dataOf(t, ended); v.Type != "lease.ended" || v.Token != token || v.Reason != "released" {
		t.Errorf("got %s", ended.Data)
	}
	if v := dataOf(t, only()); v.Key != "k2" || v.Token != token2 {
		t.Errorf("a reader of k2 got %+v", v)
	}
	// A resumed stream continues with the next event, without gaps or repeats.
	again := s.stream(ctx, "/v1/events?type=lease.*", "Last-Event-ID", granted.ID)
	if e := again(); e.ID != ended.ID {
		t.Errorf("after %s came %s, want %s", granted.ID, e.ID, ended.ID)
	}
	// Two events of one entry have one revision and follow each other.
	b := s.session(`{"ttl": "30s", "name": "b"}`)
	waited := make(chan *response, 1)
	go func() {
		a, _ := s.try(ctx, "POST", "/v1/leases/acquire", acquireBody("k2", b, "wait", "10s"))
		waited <- a
	}()
	waitUntil(t, n, "b waits", func() bool { return n.View().WaiterCount("k2") == 1 })
	s.call("POST", "/v1/leases/release", tokenBody("k2", token2, "session_id", a)).ok(200)
	(<-waited).ok(200)
	first, second := dataOf(t, only()), dataOf(t, only())
	if first.Type != "lease.ended" || second.Type != "lease.granted" || first.Revision != second.Revision || first.Position >= second.Position {
		t.Errorf("got %+v and %+v, want the end and the grant of one entry", first, second)
	}
	if all := string(granted.Data) + string(ended.Data); strings.Contains(all, a) {
		t.Errorf("an event shows the session's ID")
	}
}

// wrappedRing returns a state at revision 35 that has had more events than it keeps, and a
// function that applies one more entry. Entries 3 to 35 each grant and release the key k a
// thousand times.
func wrappedRing(version uint32) (state *fsm.State, apply func(index uint64, ops ...fsm.Op)) {
	state = fsm.NewState()
	apply = func(index uint64, ops ...fsm.Op) {
		var cmds []*fsm.Command
		for _, op := range ops {
			cmds = append(cmds, fsm.NewCommand(op))
		}
		state.Apply(index, 1, &fsm.Batch{Proposals: []*fsm.Proposal{{Commands: cmds}}})
	}
	apply(1, &fsm.InitCluster{ClusterId: "c", Version: version})
	apply(2, &fsm.OpenSession{SessionId: "session-of-the-test", TtlMs: 10000, InstanceId: "http:test"})
	for i := range uint64(33) {
		var ops []fsm.Op
		for j := range uint64(1000) {
			token := uint64(1)<<40 + i*1000 + j + 1
			ops = append(ops, &fsm.Acquire{Key: "k", SessionId: "session-of-the-test"}, &fsm.Release{Key: "k", Token: token, SessionId: "session-of-the-test"})
		}
		apply(i+3, ops...)
	}
	return state, apply
}

// A reader whose position has left the ring gets one resync event, and then later events.
func TestEvents_Resync(t *testing.T) {
	n := startReady(t)
	state, apply := wrappedRing(1)
	wake := make(chan struct{}, 1)
	views := viewNode{Node: n, view: state.View, wake: wake}
	s := serve(t, views)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	next := s.stream(ctx, "/v1/events?since=2")
	e := next()
	var resync wire.Resync
	if err := json.Unmarshal(e.Data, &resync); err != nil || e.Type != "resync" || resync.Revision != 35 || e.ID != "35.4294967295" {
		t.Fatalf("got %s %s %s, want a resync at revision 35", e.ID, e.Type, e.Data)
	}
	apply(36, &fsm.OpenSession{SessionId: "session-after-the-resync", TtlMs: 10000})
	wake <- struct{}{}
	if v := dataOf(t, next()); v.Type != "session.opened" || v.Revision != 36 {
		t.Errorf("after the resync came %+v, want what follows it", v)
	}
}

// A stream from revision 0 has the retained events, even if the oldest are dropped faster than it
// sends them.
func TestEvents_SinceZero(t *testing.T) {
	state, apply := wrappedRing(13)
	apply(36, &fsm.Acquire{Key: "recent", SessionId: "session-of-the-test"})
	var views []*fsm.View
	for i := range uint64(20) {
		views = append(views, state.View())
		var ops []fsm.Op
		for j := range 600 {
			ops = append(ops, &fsm.Acquire{Key: fmt.Sprint(i, "/", j), SessionId: "session-of-the-test"})
		}
		apply(37+i, ops...)
	}
	var reads atomic.Int64
	s := serve(t, viewNode{Node: startReady(t), view: func() *fsm.View { return views[min(reads.Add(1), 19)] }})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	next := s.stream(ctx, "/v1/events?since=0&key=recent")
	e, gaps := next(), 0
	for ; e.Type == "resync"; e, gaps = next(), gaps+1 {
		if !strings.Contains(string(e.Data), `"initial":true`) {
			t.Fatalf("the stream skipped the retained events: %s", e.Data)
		}
	}
	if e.ID != "36.1" || gaps < 2 {
		t.Errorf("got event %s after %d gaps, want 36.1 after several", e.ID, gaps)
	}
	next = s.stream(ctx, "/v1/events?since=0")
	for _, want := range []string{"2.2 instance.joined", "8.1865 resync", "8.1866 lease.ended"} {
		if e := next(); e.ID+" "+e.Type != want {
			t.Errorf("got %s %s, want %s", e.ID, e.Type, want)
		}
	}
}

// viewNode serves a different state than its node's.
type viewNode struct {
	api.Node
	view func() *fsm.View
	wake chan struct{}
}

func (v viewNode) View() *fsm.View                           { return v.view() }
func (v viewNode) Watch(...string) (<-chan struct{}, func()) { return v.wake, func() {} }
func (v viewNode) Closing() <-chan struct{}                  { return nil }

func (v viewNode) Read(context.Context, node.Consistency) (*fsm.View, node.Freshness, error) {
	return v.view(), node.Freshness{}, nil
}

// recent returns a page of GET /v1/events/recent, and the IDs of its events.
func (s *testAPI) recent(query string) (page wire.RecentEvents, ids []string) {
	s.t.Helper()
	if err := json.Unmarshal(s.call("GET", "/v1/events/recent?"+query, "").ok(200).raw, &page); err != nil {
		s.t.Fatal(err)
	}
	for _, e := range page.Events {
		ids = append(ids, fmt.Sprintf("%d.%d", e.Revision, e.Position))
	}
	return page, ids
}

// A stream that starts at the revision of a page continues it.
func TestRecentEvents(t *testing.T) {
	s := serve(t, startReady(t))
	a := s.session(`{"ttl": "30s", "name": "a"}`)
	s.call("POST", "/v1/leases/acquire", acquireBody("k1", a)).ok(200)
	token := s.call("POST", "/v1/leases/acquire", acquireBody("k2", a)).ok(200).number("token")
	page, _ := s.recent("type=lease.*&consistency=linearizable")
	if len(page.Events) != 2 || page.Next != "" || page.Age == nil {
		t.Fatalf("got %+v, want two grants and no further page", page)
	}
	if e := page.Events[1]; e.Type != "lease.granted" || e.Key != "k2" || e.Token != token || e.Name != "a" {
		t.Errorf("the newest event is %+v", e)
	}
	s.call("POST", "/v1/leases/acquire", acquireBody("k3", a)).ok(200)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if e := dataOf(t, s.stream(ctx, fmt.Sprintf("/v1/events?type=lease.*&since=%d", page.Revision))()); e.Key != "k3" {
		t.Errorf("the stream continues with %+v", e)
	}

	if none := s.call("GET", "/v1/events/recent?key=other", "").ok(200); !strings.Contains(string(none.raw), `"events":[]`) {
		t.Errorf("got %s, want an empty list", none.raw)
	}
	for _, name := range []string{"after=", "after=x", "after=1.", "after=1.4294967296", "limit=0", "type=*.x", "consistency=x", "since=1"} {
		parameter, _, _ := strings.Cut(name, "=")
		s.call("GET", "/v1/events/recent?"+name, "").refused(400, "invalid_argument", parameter)
	}
}

func TestRecentEvents_Pages(t *testing.T) {
	state, _ := wrappedRing(1)
	s := serve(t, viewNode{Node: startReady(t), view: state.View})
	for _, tt := range []struct{ query, ids, next string }{
		{"limit=3", "[35.1998 35.1999 35.2000]", "35.1998"},
		{"limit=3&after=35.1998", "[35.1995 35.1996 35.1997]", "35.1995"},
		{"limit=3&after=35.2", "[34.1999 34.2000 35.1]", "34.1999"},
		{"limit=1&after=99.1", "[35.2000]", "35.2000"},
		{"limit=2&type=lease.granted&key=k", "[35.1997 35.1999]", "35.1997"},
		// The oldest event in the ring is 3.465.
		{"limit=2&after=3.468", "[3.466 3.467]", "3.466"},
		{"limit=2&after=3.467", "[3.465 3.466]", ""},
		{"after=3.465", "[]", ""},
		{"type=session.opened", "[]", ""},
	} {
		if page, ids := s.recent(tt.query); fmt.Sprint(ids) != tt.ids || page.Next != tt.next || page.Revision != 35 {
			t.Errorf("%s: got %v and next %q at revision %d, want %s and %q at 35", tt.query, ids, page.Next, page.Revision, tt.ids, tt.next)
		}
	}
}

// blockingWriter blocks the writes of events until resume is closed.
type blockingWriter struct {
	http.ResponseWriter
	blocked func()
	resume  <-chan struct{}
}

func (w blockingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w blockingWriter) Write(b []byte) (int, error) {
	if strings.Contains(string(b), "event: ") {
		w.blocked()
		<-w.resume
	}
	return w.ResponseWriter.Write(b)
}

// A blocked stream delays neither commands nor other streams, and continues without a gap.
func TestEvents_SlowReader(t *testing.T) {
	n := startReady(t)
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	blocked, markBlocked := context.WithCancel(ctx)
	defer markBlocked()
	resumed, resume := context.WithCancel(ctx)
	defer resume()
	h := socketHandler(n)
	s := serveHandler(t, n, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Slow") != "" {
			w = blockingWriter{w, markBlocked, resumed.Done()}
		}
		h.ServeHTTP(w, r)
	}))
	slow := s.stream(ctx, "/v1/events?type=lease.granted", "Slow", "yes")
	fast := s.stream(ctx, "/v1/events?type=lease.granted")
	a := s.session(`{"ttl": "60s"}`)
	const grants = 300
	for i := range grants {
		s.call("POST", "/v1/leases/acquire", acquireBody(fmt.Sprint(i), a)).ok(200)
		if <-blocked.Done(); ctx.Err() != nil {
			t.Fatalf("timed out at grant %d", i)
		}
		if v := dataOf(t, fast()); v.Key != fmt.Sprint(i) {
			t.Fatalf("the fast reader got %+v, want key %d", v, i)
		}
	}
	resume()
	for i := range grants {
		if v := dataOf(t, slow()); v.Key != fmt.Sprint(i) {
			t.Fatalf("the slow reader got %+v, want key %d", v, i)
		}
	}
}

// The client resumes a broken stream without gaps.
func TestClient_Events(t *testing.T) {
	n := startReady(t)
	s := serve(t, n)
	c, err := admin.NewClient(admin.Config{Addr: s.url})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	a := s.session(`{"ttl": "60s"}`)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	var keys []string
	got := make(chan struct{}, 100)
	ended := make(chan error, 1)
	go func() {
		ended <- c.Events(ctx, url.Values{"type": {"lease.granted"}, "since": {"0"}}, 10*time.Second, func(e admin.StreamEvent) bool {
			var v wire.Event
			_ = json.Unmarshal(e.Data, &v)
			keys = append(keys, v.Key)
			got <- struct{}{}
			return len(keys) < 6
		})
	}()
	for i := range 6 {
		s.call("POST", "/v1/leases/acquire", acquireBody(fmt.Sprintf("k%d", i), a)).ok(200)
		<-got
		if i == 2 {
			s.http.CloseIdleConnections()
			s.breakStreams()
		}
	}
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	if fmt.Sprint(keys) != "[k0 k1 k2 k3 k4 k5]" {
		t.Errorf("got %v, want each once and in order", keys)
	}
}

// PastEvents returns immediately, and distinguishes the end of the events from a broken
// stream.
func TestClient_PastEvents(t *testing.T) {
	testenv.SkipSlow(t)
	s := serve(t, startReady(t))
	c, err := admin.NewClient(admin.Config{Addr: s.url})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	a := s.session(`{"ttl": "60s"}`)
	for i := range 1000 { // more than a batch
		s.call("POST", "/v1/leases/acquire", acquireBody(fmt.Sprintf("k%d", i), a)).ok(200)
	}
	past, err := c.PastEvents(t.Context(), url.Values{"type": {"lease.granted"}, "since": {"0"}})
	if err != nil {
		t.Fatal(err)
	}
	keys := map[string]bool{}
	for _, e := range past {
		var v wire.Event
		if err := json.Unmarshal(e.Data, &v); err != nil {
			t.Fatal(err)
		}
		keys[v.Key] = true
	}
	if !keys["k0"] || !keys["k999"] || len(past) < 1000 {
		t.Errorf("got %d events of %d keys", len(past), len(keys))
	}
	if past, err = c.PastEvents(t.Context(), url.Values{"key": {"nobody's"}, "since": {"0"}}); err != nil || len(past) != 0 {
		t.Errorf("got %v, %v", past, err)
	}
	s.srv.Close()
	if _, err := c.PastEvents(t.Context(), url.Values{"since": {"0"}}); err == nil {
		t.Error("no error from an unreachable node")
	}
}

func TestClient_Unreachable(t *testing.T) {
	c, err := admin.NewClient(admin.Config{Addr: t.TempDir() + "/miw.sock"})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, err = c.Do(t.Context(), admin.Request{Method: "GET", Path: "/v1/status"}, nil)
	var un *apiclient.UnreachableError
	if !asError(err, &un) || un.Sent || !strings.Contains(err.Error(), "there is no socket") {
		t.Errorf("got %v", err)
	}
	for _, addr := range []string{"", "ftp://x", "http://", "http://a?b=c"} {
		if _, err := admin.NewClient(admin.Config{Addr: addr}); err == nil {
			t.Errorf("address %q is taken", addr)
		}
	}
}

// A stream ends cleanly at its timeout.
func TestEvents_EndWithTheirTimeout(t *testing.T) {
	s := serve(t, startReady(t))
	start := time.Now()
	resp, err := s.http.Get(s.url + "/v1/events?since=0&timeout=150ms")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Errorf("the stream broke: %v", err)
	}
	if took := time.Since(start); took < 150*time.Millisecond || soak.Enabled() && took > 5*time.Second {
		t.Errorf("the stream ended after %v, want 150ms", took)
	}
	if !strings.Contains(string(b), "event: leader.changed\n") {
		t.Errorf("no events came before the end: %q", b)
	}
}
