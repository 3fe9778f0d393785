// This file holds the clients of the routing process tests, and the checks of their requests.

package apptest

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// fleetRequest is a request as its client sees it.
type fleetRequest struct {
	id, room int
	kind     string // "GET", "POST", "events" or "upgrade"
	via      *fleetReplica
	began    time.Duration

	lastLine, ended atomic.Int64 // monotonic times

	// These may be read once the request has ended.
	outcome string // "ok", a status code, or what else went wrong
	detail  string
	waited  time.Duration // for the response's header
	resent  bool          // by the client's transport
}

// startClients starts the clients. They stop after their current requests.
func (f *fleet) startClients() (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	var clients sync.WaitGroup
	for i := range 8 {
		clients.Go(func() {
			for syncutil.Sleep(ctx, 10*time.Millisecond) == nil {
				f.newRequest([]string{http.MethodGet, http.MethodPost}[rand.N(2)], rand.N(1000), nil).send(ctx)
			}
		})
		latest := new(atomic.Pointer[fleetRequest])
		f.streams = append(f.streams, latest)
		clients.Go(func() {
			for syncutil.Sleep(ctx, 10*time.Millisecond) == nil {
				latest.Store(f.newRequest([]string{"events", "upgrade"}[i%2], i, nil))
				latest.Load().send(ctx)
			}
		})
	}
	return func() { cancel(); clients.Wait() }
}

// newRequest returns a request to the given replica, or to a ready one if that is nil.
func (f *fleet) newRequest(kind string, room int, via *fleetReplica) *fleetRequest {
	f.mu.Lock()
	defer f.mu.Unlock()
	if via == nil {
		via = f.balanced[rand.N(len(f.balanced))]
	}
	via.sending.Add(1)
	req := &fleetRequest{id: len(f.requests), room: room, kind: kind, via: via, began: monotonic()}
	f.requests = append(f.requests, req)
	return req
}

// send sends the request and reads the response. It leaves a stream when ctx is done.
func (req *fleetRequest) send(ctx context.Context) {
	defer func() { req.ended.Store(int64(monotonic())) }()
	written, line, attempts := sync.OnceFunc(req.via.sending.Done), fmt.Sprintf("data: %d\n", req.id), 0
	defer written()
	timeout, cancel := context.WithCancel(httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{
		GetConn:      func(string) { attempts++ },
		WroteRequest: func(httptrace.WroteRequestInfo) { written() },
	}))
	defer cancel()
	timer := time.AfterFunc(time.Minute, cancel)
	defer timer.Stop()

	method, body, header, status := http.MethodGet, "", http.Header{}, http.StatusOK
	switch req.kind {
	case http.MethodPost:
		method, body = req.kind, line
	case "events":
		header.Set("Accept", "text/event-stream")
	case "upgrade":
		header, status = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"echo"}}, http.StatusSwitchingProtocols
	}
	out, _ := http.NewRequestWithContext(timeout, method, fmt.Sprintf("%s/room/%d?id=%d", req.via.url, req.room, req.id), strings.NewReader(body)) // it is valid
	out.Header = header
	resp, err := req.via.transport.RoundTrip(out)
	req.waited, req.resent = monotonic()-req.began, attempts > 1
	if err != nil {
		req.outcome, req.detail = "no response", err.Error()
		return
	}
	defer resp.Body.Close()
	if resp.StatusCode != status || len(header) == 0 {
		got, err := io.ReadAll(resp.Body)
		switch req.outcome, req.detail = "ok", fmt.Sprintf("%q, %v", got, err); {
		case resp.StatusCode != status:
			req.outcome = strconv.Itoa(resp.StatusCode)
		case err != nil:
			req.outcome = "cut off"
		case string(got) != line:
			req.outcome = "wrong response"
		}
		return
	}

	timer.Stop()
	defer context.AfterFunc(ctx, func() { _ = resp.Body.Close() })()
	req.outcome = "ok" // a stream may end at any time
	for lines := bufio.NewReader(resp.Body); ; {
		if req.kind == "upgrade" && syncutil.Sleep(ctx, 50*time.Millisecond) == nil {
			_, _ = io.WriteString(resp.Body.(io.Writer), line) // the read fails too
		}
		switch got, err := lines.ReadString('\n'); {
		case err != nil:
			return
		case got == line:
			req.lastLine.Store(int64(monotonic()))
		case got != "\n":
			req.outcome, req.detail = "wrong response", got
		}
	}
}

func (f *fleet) recordsOf(r *fleetReplica) (records []fleetRecord) {
	for line := range strings.Lines(readText(f.t, r.path+".json")) {
		if strings.HasSuffix(line, "\n") { // the last may be incomplete
			record := fleetRecord{replica: r}
			f.check(json.Unmarshal([]byte(line), &record))
			records = append(records, record)
		}
	}
	return records
}

// records returns the records of all replicas, by token and then in the order of writing.
func (f *fleet) records() (records []fleetRecord) {
	now := monotonic() // the replicas keep writing while one file after another is read
	for _, r := range f.all {
		records = append(records, f.recordsOf(r)...)
	}
	records = slices.DeleteFunc(records, func(r fleetRecord) bool { return r.At > now })
	slices.SortStableFunc(records, func(a, b fleetRecord) int { return cmp.Compare(a.Token, b.Token) })
	return records
}

// checkRequests compares the outcome of each request with how often it was handled.
func (f *fleet) checkRequests(records []fleetRecord) {
	handled, keys := map[int]int{}, map[int]string{}
	for _, r := range records {
		if r.Event == "start" {
			handled[r.ID]++
			room := f.requests[r.ID].room
			if keys[room] = cmp.Or(keys[room], r.Key); keys[room] != r.Key {
				f.t.Errorf("room %d was served under %s and %s", room, keys[room], r.Key)
			}
		}
	}
	outcomes, kinds, slowest := map[string]int{}, map[string]int{}, time.Duration(0)
	for _, req := range f.requests {
		outcomes[req.outcome]++
		kinds[req.kind]++
		slowest = max(slowest, req.waited)
		problem, n := "", handled[req.id]
		switch {
		case req.outcome == "wrong response", !f.faults && req.outcome != "ok":
			problem = "failed"
		case req.resent && !f.faults:
			problem = "lost its connection"
		case req.resent && req.kind != http.MethodPost: // it is idempotent
		case n > 1, n == 0 && req.outcome == "ok", n == 1 && req.outcome == "503":
			problem = "has the wrong number of runs"
		}
		if problem != "" {
			f.t.Errorf("request %d (%s via %s) %s: %s (%s) after %v, handled %d times", req.id, req.kind, req.via.id, problem, req.outcome, req.detail, req.waited, n)
		}
	}
	f.t.Logf("%d requests %v, outcomes %v, slowest %v", len(f.requests), kinds, outcomes, slowest.Round(time.Millisecond))
}

// checkExclusion checks that no handler ran after one under a later token of its key had started.
//
// A pause can freeze a request in its handler, or between the check of the lease and the record of
// its start. Only a request that reached the replica before the end of such a pause, and before the
// successor's first request started, may therefore finish late.
func (f *fleet) checkExclusion(records []fleetRecord) {
	type grant struct {
		key   string
		token uint64
	}
	first := map[grant]time.Duration{}
	for _, r := range records {
		if g := (grant{r.Key, r.Token}); r.Event == "start" {
			first[g] = min(cmp.Or(first[g], r.At), r.At)
		}
	}
	superseded := map[grant]time.Duration{}
	for g := range first {
		for later, at := range first {
			if later.key == g.key && later.token > g.token {
				superseded[g] = min(cmp.Or(superseded[g], at), at)
			}
		}
	}
	frozen := 0
	for _, r := range records {
		limit, ok := superseded[grant{r.Key, r.Token}]
		switch {
		case !ok || r.At < limit:
		case r.Arrived < limit && slices.ContainsFunc(r.replica.pauses, func(p [2]time.Duration) bool { return r.Arrived < p[1] && p[1] < r.At }):
			frozen++
		default:
			f.t.Errorf("%s recorded the %s of request %d under token %d of %s, %v after a request under a later token had started", r.replica.id, r.Event, r.ID, r.Token, r.Key, r.At-limit)
		}
	}
	f.t.Logf("%d handovers of rooms, %d records of frozen requests", len(superseded), frozen)
}

// checkItems checks that each partition's items were processed in order, that none was repeated
// after its checkpoint, and that without faults none was repeated at all.
func (f *fleet) checkItems(records []fleetRecord) {
	next, saved, tokens := map[string]int{}, map[string]int{}, map[uint64]bool{}
	items, repeated := 0, 0
	for _, r := range records {
		if r.Event == "checkpoint" {
			saved[r.Key] = r.ID + 1
		} else if r.Event == "item" {
			if r.ID < saved[r.Key] || r.ID > next[r.Key] || r.ID < next[r.Key] && !f.faults {
				f.t.Errorf("%s processed item %d of %s under token %d after %d were processed and %d checkpointed", r.replica.id, r.ID, r.Key, r.Token, next[r.Key], saved[r.Key])
			}
			if items++; r.ID < next[r.Key] {
				repeated++
			}
			next[r.Key], tokens[r.Token] = r.ID+1, true
		}
	}
	f.t.Logf("%d handovers of partitions, %d items, %d repeated before their checkpoint", len(tokens)-fleetShards, items, repeated)
}
