package api_test

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

// loadFixture is a member with the role client that holds all workloads of a group.
type loadFixture struct {
	*groupFixture
	samples []wire.LoadSample // each has a rate of 5 for 10 s
}

func newLoadFixture(t *testing.T, n *node.Node, keys ...string) *loadFixture {
	t.Helper()
	g := &groupFixture{testAPI: serveRoles(t, n), node: n}
	put := `{"workloads": [{"key": "` + strings.Join(keys, `"}, {"key": "`) + `"}]}`
	g.call("PUT", "/v1/groups/shards", put, asRole("client")...).ok(200)
	opened := g.call("POST", "/v1/sessions", `{"ttl": "60s", "instance": true}`, asRole("client")...).ok(201)
	g.session, g.instance = opened.text("session_id"), opened.text("instance_id")
	g.call("POST", "/v1/groups/shards/join", `{"session_id": "`+g.session+`"}`, asRole("client")...).ok(200)
	f := &loadFixture{groupFixture: g}
	for i := 0; i < len(keys); i += 1000 {
		g.plan(g.instance, keys[i:min(i+1000, len(keys))]...)
	}
	for _, key := range keys {
		f.samples = append(f.samples, wire.LoadSample{Workload: key, Token: f.workload(key).Lease.Token, Amount: new(50.0), Seconds: 10})
	}
	return f
}

func (f *loadFixture) workload(key string) fsm.Workload {
	group, _ := f.node.View().Group("shards")
	w, _ := group.Workload(key)
	return w
}

// send sends the samples the given number of times, and keeps the meters.
func (f *loadFixture) send(times int) {
	f.t.Helper()
	for range times {
		body, _ := json.Marshal(wire.LoadsRequest{SessionID: f.session, Samples: f.samples})
		a := f.call("POST", "/v1/groups/shards/loads", string(body), asRole("client")...).ok(200)
		var resp wire.LoadsSampled
		if err := json.Unmarshal(a.raw, &resp); err != nil || len(resp.Meters) != len(f.samples) {
			f.t.Fatalf("%d meters for %d samples: %v", len(resp.Meters), len(f.samples), err)
		}
		for i, m := range resp.Meters {
			f.samples[i].Meter = m
		}
	}
}

func (f *loadFixture) wantLoad(key string, want fsm.Load) {
	f.t.Helper()
	if got := f.workload(key).Load; got != want {
		f.t.Fatalf("the load of %s is %+v, want %+v", key, got, want)
	}
}

var rateOfFive = fsm.Load{Rate: 5, Measured: true}

func TestLoads_StoredOnceKnown(t *testing.T) {
	t.Parallel()
	f := newLoadFixture(t, startReady(t), "a", "idle", "stale")
	f.samples[1].Amount = new(0.0)
	f.samples[2].Token++
	f.samples = append(f.samples, wire.LoadSample{Workload: "unknown", Token: 1, Seconds: 10})
	f.send(8)
	f.wantLoad("a", fsm.Load{})
	f.send(1)
	f.wantLoad("a", rateOfFive)
	f.wantLoad("idle", fsm.Load{BurstyFor: 60, Measured: true})
	f.wantLoad("stale", fsm.Load{})

	before, _ := f.node.View().Group("shards")
	f.send(20)
	if after, _ := f.node.View().Group("shards"); after.LoadsRevision != before.LoadsRevision {
		t.Error("a constant load was stored again")
	}
}

func TestLoads_NoReportIsNotZero(t *testing.T) {
	t.Parallel()
	f := newLoadFixture(t, startReady(t), "a", "silent")
	f.samples[1].Amount = nil
	f.send(9)
	f.wantLoad("silent", fsm.Load{})

	f.samples[0].Amount, f.samples[0].Seconds = nil, 590
	f.send(6)
	f.wantLoad("a", rateOfFive)
	f.send(1)
	f.wantLoad("a", fsm.Load{})
}

func TestLoads_OnlyTheHolderReports(t *testing.T) {
	t.Parallel()
	f := newLoadFixture(t, startReady(t), "a")
	other := f.call("POST", "/v1/sessions", `{"ttl": "60s", "instance": true}`, asRole("client")...).ok(201).text("session_id")
	for _, f.session = range []string{"unknown", other} {
		f.send(9)
	}
	f.call("POST", "/v1/groups/shards/join", `{"session_id": "`+other+`"}`, asRole("client")...).ok(200)
	f.send(9)
	f.wantLoad("a", fsm.Load{})
}

func TestLoads_BadInput(t *testing.T) {
	t.Parallel()
	f := newLoadFixture(t, startReady(t), "a")
	post := func(group, body string) *response {
		return f.call("POST", "/v1/groups/"+group+"/loads", body, asRole("client")...)
	}
	for samples, want := range map[string]string{
		`{"amount": -1, "seconds": 10}`:     "samples[0]: amount must not be negative",
		`{"seconds": 10}, {"amount": 1}`:    "samples[1]: amount must not be negative, and seconds must be above 0",
		`{"seconds": -1}`:                   "seconds must be above 0",
		`{"seconds": 1e308}`:                "at most 1e+09",
		`{"amount": 1e999, "seconds": 10}`:  "samples[0].amount must be a number",
		`{"amount": "1", "seconds": 10}`:    "samples[0].amount must be a number",
		`{"seconds": 10, "meter": "?"}`:     "samples[0].meter must be a string in standard base64",
		`{"seconds": 10, "rate": 1}`:        `unknown field "samples[0].rate"`,
		strings.Repeat("{},", 10000) + "{}": "samples has 10001 entries, at most 10000",
	} {
		post("shards", fmt.Sprintf(`{"session_id": %q, "samples": [%s]}`, f.session, samples)).refused(400, "invalid_argument", want)
	}
	post("shards", `{}`).refused(400, "invalid_argument", "session_id is missing")
	post("none", `{"session_id": "`+f.session+`"}`).refused(404, "not_found", `"none"`)

	f.samples[0].Amount, f.samples[0].Seconds = new(math.MaxFloat64), 1e9
	f.send(3)
	f.wantLoad("a", fsm.Load{Rate: 1e100, BurstyFor: 5400, Measured: true})
}

// A member would send a refused meter again and again.
func TestLoads_GarbageMeterStartsAgain(t *testing.T) {
	t.Parallel()
	encode := func(m meter.Meter) []byte {
		b, _ := binary.Append(nil, binary.BigEndian, m)
		return b
	}
	known := meter.Meter{Age: 600, History: 600, Average: 1}
	steep := known
	steep.Step.Time, steep.Step.Sum = 1e-300, 1e100
	garbage := map[string][]byte{
		"short":    []byte("x"),
		"long":     append(encode(known), 0),
		"nan":      bytes.Repeat([]byte{0xff}, len(encode(known))),
		"infinite": encode(meter.Meter{Age: 600, History: 600, Average: math.Inf(1)}),
		"negative": encode(meter.Meter{Age: 600, History: -10}),
		"steep":    encode(steep),
	}
	f := newLoadFixture(t, startReady(t), "infinite", "long", "nan", "negative", "short", "steep")
	for i, s := range f.samples {
		f.samples[i].Meter = garbage[s.Workload]
	}
	f.send(9)
	for key := range garbage {
		f.wantLoad(key, rateOfFive)
	}
}

func TestLoads_LargestGroup(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var keys []string
	for i := range fsm.MaxWorkloads {
		keys = append(keys, fmt.Sprintf("%0*d", fsm.MaxWorkloadKeyBytes, i))
	}
	f := newLoadFixture(t, startReady(t), keys...)
	for i := range f.samples {
		f.samples[i].Amount, f.samples[i].Seconds = new(300.0), 60
	}
	f.send(2)
	for _, key := range keys {
		f.wantLoad(key, rateOfFive)
	}
}
