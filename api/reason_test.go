package api_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

func TestErrorReason_NoCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Seed: 1, Idle: true})
		c.Start(0)
		time.Sleep(3 * time.Second)
		h := socketHandler(c.Node(0))
		for _, request := range []string{
			"GET /readyz",
			"GET /v1/leases",
			"GET /v1/events",
			"GET /v1/backup",
			"GET /v1/status?consistency=linearizable",
			"POST /v1/sessions/s/keepalive",
			"POST /v1/raft/step-down",
			`POST /v1/leases/acquire {"key":"k","session_id":"s"}`,
			`PUT /v1/groups/g {"workloads":[{"key":"shard"}]}`,
			`POST /v1/workers {"name":"w","runtime":"func","source":"f"}`,
		} {
			expect(t, h, request, 503, `"detail":{"reason":"no_cluster"}`)
		}
	})
}

func TestErrorReason_ReachesClient(t *testing.T) {
	n := startReady(t)
	for reason, want := range map[errdetail.Reason]errdetail.Reason{
		errdetail.NoCluster:  errdetail.NoCluster,
		errdetail.IDConflict: errdetail.IDConflict,
		errdetail.DataDir:    "",
		"":                   "",
	} {
		s := serve(t, stubNode{Node: n, ready: errdetail.New(fsm.CodeNotReady, reason, "cause")})
		_, err := clientOf(t, s.url, "").Do(t.Context(), admin.Request{Method: "GET", Path: "/readyz"}, nil)
		e, ok := errors.AsType[*fsm.Error](err)
		if !ok || e.Code != fsm.CodeNotReady || errdetail.ReasonOf(err) != want || want == "" && e.Detail != nil {
			t.Errorf("reason %q: got %#v, want not_ready with reason %q", reason, err, want)
		}
	}
}
