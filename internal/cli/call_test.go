package cli

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
)

// slowNode returns the next of its results at the timeout of each request.
type slowNode struct {
	addr     string
	results  []error
	timeouts []string
}

func (n *slowNode) Addr() string { return n.addr }

func (n *slowNode) Do(_ context.Context, req admin.Request, _ any) ([]byte, error) {
	n.timeouts = append(n.timeouts, req.Query.Get("timeout"))
	d, _ := time.ParseDuration(req.Query.Get("timeout"))
	time.Sleep(d)
	return nil, n.results[len(n.timeouts)-1]
}

func TestCall_SplitsALongTimeout(t *testing.T) {
	const pool = "http://pool"
	refused, uncertain := fsm.ErrNoQuorum, fsm.ErrUncertain
	for _, tt := range []struct {
		addr, path string
		results    []error
		timeouts   string
		want       error
	}{
		{"miw.sock", "/v1/leases/revoke", []error{refused}, "1m0s", refused},
		{pool, "/v1/leases/revoke", []error{refused, refused, refused}, "24s 24s 12s", refused},
		{pool, "/v1/leases/revoke", []error{refused, nil}, "24s 24s", nil},
		{pool, "/v1/raft/step-down", []error{uncertain}, "24s", uncertain},
		{pool, "/v1/leave", []error{uncertain, nil}, "24s 24s", nil},
		{pool, "/v1/leave", []error{uncertain, fsm.ErrWrongState}, "24s 24s", uncertain},
		{pool, "/v1/workers", []error{nil}, "1m0s", nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := &slowNode{addr: tt.addr, results: tt.results}
			_, err := (&App{Timeout: time.Minute}).Call(t.Context(), n, admin.Request{Method: "POST", Path: tt.path}, nil)
			if got := strings.Join(n.timeouts, " "); got != tt.timeouts || err != tt.want {
				t.Errorf("%+v: timeouts %s, error %v", tt, got, err)
			}
		})
	}
}
