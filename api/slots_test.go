package api_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
)

func slotBody(session, holder string, limit int, wait string) string {
	return fmt.Sprintf(`{"key":"k","session_id":%q,"holder":%q,"limit":%d,"wait":%q}`, session, holder, limit, wait)
}

func TestAcquire_Limit(t *testing.T) {
	t.Parallel()
	s := serve(t, startReady(t))
	session := s.session(`{"ttl": "1m"}`)
	try := func(holder string, limit int, header ...string) *response {
		return s.call("POST", "/v1/leases/acquire", slotBody(session, holder, limit, "0s"), header...)
	}
	for range 2 {
		try("0", 12, "Idempotency-Key", "i").ok(200).want("key", "k#0", "slot", 0)
	}
	for i := range 11 {
		try(fmt.Sprint(i), 12).ok(200).want("key", fmt.Sprint("k#", i), "slot", i)
	}
	batch := fmt.Sprintf(`{"items":[{"acquire":%s},{"acquire":%s}]}`, slotBody(session, "11", 12, "0s"), slotBody(session, "bad", 1001, "0s"))
	s.call("POST", "/v1/batch", batch).ok(200).want("results.0.body.key", "k#11", "results.0.body.slot", 11, "results.1.status", 400)
	for _, limit := range []int{1, 12, 13} {
		try("more", limit).refused(409, "lease_held").want("error.detail.limit", 12)
	}
	try("0", 1).refused(400, "invalid_argument", "with the limit 12")
	for _, limit := range []int{-1, 1001, 1<<30 + 2} {
		try("more", limit).refused(400, "invalid_argument", "between 1 and 1000")
	}

	// An ordinary lease is no slot, whatever its key.
	s.call("POST", "/v1/leases/acquire", fmt.Sprintf(`{"key":"k#99","session_id":%q,"limit":1}`, session)).ok(200).want("key", "k#99", "slot", nil)
	s.call("GET", "/v1/leases?key=k%2399", "").ok(200).want("leases.0.key", "k#99", "leases.0.limit", nil)
	s.call("GET", "/v1/leases?key=k%231", "").ok(200).want("leases.0.holder.who", "1", "leases.0.limit", 12, "leases.1", nil)
	var keys []string
	for after, more := "", true; more; {
		page := s.call("GET", "/v1/leases?key=k&limit=5&after="+strings.ReplaceAll(after, "#", "%23"), "").ok(200)
		for i := range page.count("leases") {
			keys = append(keys, page.text(fmt.Sprintf("leases.%d.key", i)))
		}
		after, more = page.at("next").(string)
	}
	if got := strings.Join(keys, " "); got != "k#0 k#1 k#10 k#11 k#2 k#3 k#4 k#5 k#6 k#7 k#8 k#9" {
		t.Errorf("the leases of k are %s", got)
	}
}

func TestAcquire_WaitsForASlot(t *testing.T) {
	t.Parallel()
	n := startReady(t)
	s := serve(t, n)
	session := s.session(`{"ttl": "1m"}`)
	s.call("POST", "/v1/leases/acquire", slotBody(session, "a", 2, "1m")).ok(200)
	token := s.call("POST", "/v1/leases/acquire", slotBody(session, "b", 2, "1m")).ok(200).number("token")
	s.call("POST", "/v1/leases/acquire", slotBody(session, "impatient", 2, "10ms")).refused(408, "wait_timeout")

	wait := func(ctx context.Context, holder string) <-chan *response {
		got := make(chan *response, 1)
		go func() {
			a, _ := s.try(ctx, "POST", "/v1/leases/acquire", slotBody(session, holder, 2, "1m")) // nil after a disconnect
			got <- a
		}()
		waitUntil(t, n, holder+" waits", func() bool { return n.View().Waiting("k", session, holder) })
		return got
	}
	ctx, disconnect := context.WithCancel(t.Context())
	gone, next := wait(ctx, "gone"), wait(t.Context(), "next")
	s.call("GET", "/v1/leases?key=k", "").ok(200).want("leases.0.waiters", 2, "leases.1.waiters", 2)
	disconnect()
	<-gone
	waitUntil(t, n, "the withdrawal", func() bool { return n.View().WaiterCount("k") == 1 })
	s.call("POST", "/v1/leases/release", tokenBody("k#1", token, "session_id", session)).ok(200)
	(<-next).ok(200).want("key", "k#1", "slot", 1, "inherit", true)
}
