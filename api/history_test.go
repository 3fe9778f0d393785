package api_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

// A grant and its annotations share a token, by which the history is paged.
func TestHistory_PagesKeepAnnotations(t *testing.T) {
	t.Parallel()
	n := startReady(t)
	s := serve(t, n)
	session := s.call("POST", "/v1/sessions", `{"ttl": "1m"}`).ok(201).text("session_id")
	var want []string
	for i, sleeps := range []int{1, 0, 5, 0, 2} {
		key := fmt.Sprint("k", i)
		token := s.call("POST", "/v1/leases/acquire", acquireBody(key, session)).ok(200).number("token")
		for range sleeps {
			op := &fsm.RecordSleep{Key: key, Token: token, InstanceId: n.InstanceID(), SleptNs: int64(time.Minute)}
			if res, err := n.Propose(t.Context(), op); err != nil || fsm.ResultErr(res) != nil {
				t.Fatal(res, err)
			}
		}
		want = append(want, slices.Repeat([]string{key}, 1+sleeps)...)
	}
	for limit := 1; limit <= len(want); limit++ {
		var got []string
		for after, more := "", true; more; {
			var page wire.History
			if err := json.Unmarshal(s.call("GET", fmt.Sprint("/v1/history?limit=", limit, after), "").ok(200).raw, &page); err != nil {
				t.Fatal(err)
			}
			var keys []string
			for _, e := range page.Entries {
				keys = append(keys, e.Key)
			}
			if len(keys) == 0 || len(keys) > limit && keys[0] != keys[len(keys)-limit] {
				t.Fatalf("limit %d: got the page %v, want one that exceeds the limit only to complete a grant", limit, keys)
			}
			got = append(keys, got...)
			after, more = "&after="+page.Next, page.Next != ""
		}
		if !slices.Equal(got, want) {
			t.Errorf("limit %d: got %v, want %v", limit, got, want)
		}
	}
}
