package api_test

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/coord"
)

func TestDurationsInDays(t *testing.T) {
	t.Parallel()
	n := startReady(t)
	s := serve(t, n)
	s.call("GET", "/v1/leases?timeout=1d&consistency=bounded:1d", "").ok(200)
	s.call("POST", "/v1/sessions", `{"ttl": "1.5d"}`).refused(400, "invalid_argument", "ttl is 36h0m0s")
	s.call("POST", "/v1/instances/"+n.InstanceID()+"/cordon", `{"expires_in": "7d"}`).ok(202)
	s.call("GET", "/v1/leases?timeout=30", "").refused(400, "invalid_argument", "with a unit")
	s.call("POST", "/v1/sessions", `{"ttl": "30"}`).refused(400, "invalid_argument", "with a unit")
}

func TestBodyEncodings(t *testing.T) {
	t.Parallel()
	s := serve(t, startReady(t))
	const body = "{\"workloads\":\r\n[{\"key\":\"é\"}]}"
	wide := []byte{0xff, 0xfe}
	for _, r := range body {
		wide = binary.LittleEndian.AppendUint16(wide, uint16(r))
	}
	for group, body := range map[string]string{"marked": "\uFEFF" + body, "wide": string(wide)} {
		s.call("PUT", "/v1/groups/"+group, body).ok(200)
		if got := s.call("GET", "/v1/groups/"+group, "").ok(200); got.text("workloads.0.key") != "é" {
			t.Errorf("group %s: %s", group, got.raw)
		}
	}
	s.call("PUT", "/v1/groups/cut", string(wide[:len(wide)-1])).refused(400, "invalid_argument", "UTF-16")
	s.call("PUT", "/v1/groups/unmarked", string(wide[2:])).refused(400, "invalid_argument", "without a byte order mark: send it as UTF-8")
	s.call("PUT", "/v1/groups/latin", "{\"workloads\":[{\"key\":\"\xe9\"}]}").refused(400, "invalid_argument", "workloads[0].key is not valid UTF-8")
}

func TestDescriptiveTextIsCleaned(t *testing.T) {
	t.Parallel()
	s := newGroupFixture(t, `{"workloads": [{"key": "0"}, {"key": "1"}, {"key": "2"}, {"key": "3"}, {"key": "4"}]}`)
	s.plan(s.instance, "0", "1", "2", "3", "4")
	n, session := s.node, s.session
	for i, c := range []struct{ sent, failure, outcome, detail string }{
		{`a\nb\tc`, "a b c", "a b c", "a\nb\tc"},
		{`\u001b[1ma\r\u0000`, " [1ma  ", " [1ma  ", " [1ma  "},
		{"caf\xe9", "caf\uFFFD", "caf\uFFFD", "caf\uFFFD"},
		{`caf\udce9`, "caf\uFFFD", "caf\uFFFD", "caf\uFFFD"},
		{strings.Repeat("€", 10_000), strings.Repeat("€", 170), strings.Repeat("€", 21), strings.Repeat("€", 170)},
	} {
		key := fmt.Sprint("shards/", i)
		token := s.call("GET", "/v1/leases?key="+key, "").ok(200).number("leases.0.token")
		s.call("POST", "/v1/jobs/record", fmt.Sprintf(`{"key": %q, "outcome": "%s", "detail": "%[2]s"}`, key, c.sent)).ok(200)
		if got := s.call("GET", "/v1/jobs?key="+key, "").ok(200); got.text("jobs.0.recent.0.outcome") != c.outcome || got.text("jobs.0.recent.0.detail") != c.detail {
			t.Errorf("record with %.40q: %s", c.sent, got.raw)
		}
		s.call("POST", "/v1/leases/release", fmt.Sprintf(`{"key": %q, "token": %d, "session_id": %q, "failure": "%s"}`, key, token, session, c.sent)).ok(200)
		if _, held := n.View().Lease(key); held {
			t.Errorf("release with %.40q left the lease held", c.sent)
		}
		if got := s.call("GET", "/v1/groups/shards", "").ok(200); got.text(fmt.Sprintf("workloads.%d.failure.error", i)) != c.failure {
			t.Errorf("release with %.40q: %s", c.sent, got.raw)
		}
	}

	if _, err := coord.Record(t.Context(), n, coord.Execution{Key: "go", Outcome: "a\nb\xff", Detail: "c\x1b"}); err != nil {
		t.Fatal(err)
	}
	if got := s.call("GET", "/v1/jobs?key=go", "").ok(200); got.text("jobs.0.recent.0.outcome") != "a b?" || got.text("jobs.0.recent.0.detail") != "c " {
		t.Errorf("coord.Record: %s", got.raw)
	}
}
