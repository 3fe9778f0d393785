package api_test

import (
	"crypto/rand"
	"fmt"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// The manual reserves no names of holders, so a lock is a lock whatever its holder is called.
func TestAcquire_HolderNameSaysNothingAboutItsKind(t *testing.T) {
	n := startReady(t)
	s := serve(t, n)
	session := s.call("POST", "/v1/sessions", `{"ttl": "60s"}`).ok(201).text("session_id")
	acquire := func(key, holder string) string {
		return fmt.Sprintf(`{"key": %q, "session_id": %q, "holder": %q}`, key, session, holder)
	}
	exec := "runner-" + rand.Text()
	for _, holder := range []string{"builder-7", "runner-7", "runner-once-7", "runner-spread-7", "miw-job-slot-7", "~runner-7", "~~miw-job-7", "~", exec} {
		token := s.call("POST", "/v1/leases/acquire", acquire(holder, holder)).ok(200).number("token")
		if again := s.call("POST", "/v1/leases/acquire", acquire(holder, holder)).ok(200).number("token"); again != token {
			t.Errorf("%s: a repeated acquire got another token", holder)
		}
		s.call("POST", "/v1/leases/acquire", acquire(holder, "~"+holder)).refused(409, "lease_held")
		if got := s.call("GET", "/v1/leases?key="+holder, "").ok(200).text("leases.0.holder.who"); got != holder {
			t.Errorf("%s is listed as %s", holder, got)
		}
		if l, _ := n.View().Lease(holder); (l.Kind() != fsm.HolderLock) != (holder == exec) {
			t.Errorf("%s has kind %d", holder, l.Kind())
		}
	}

	// A node of 0.7.0 has stored the name as it is.
	stored, err := n.Submit(t.Context(), &fsm.Acquire{Key: "old", SessionId: session, Holder: "runner-7"})
	if err != nil {
		t.Fatal(err)
	}
	if got := s.call("POST", "/v1/leases/acquire", acquire("old", "runner-7")).ok(200).number("token"); got != stored.Token {
		t.Errorf("a repeated acquire got token %d, want %d", got, stored.Token)
	}
}
