package api_test

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// leaveFunc is a node whose leave a test controls.
type leaveFunc struct {
	api.Node
	leave func(context.Context) error
}

func (n leaveFunc) Leave(ctx context.Context) error { return n.leave(ctx) }

// The process stops its server as soon as the node has left.
func TestLeave_ResponseOutlivesServer(t *testing.T) {
	running, stop := context.WithCancel(t.Context())
	defer stop()
	socket := filepath.Join(t.TempDir(), api.SocketName)
	server, err := api.NewServer(leaveFunc{startReady(t), func(ctx context.Context) error {
		stop()
		select {
		case <-ctx.Done():
			return fsm.ErrUncertain
		case <-time.After(200 * time.Millisecond):
			return nil
		}
	}}, api.ServerConfig{Socket: socket})
	if err != nil {
		t.Fatal(err)
	}
	stopped := make(chan error)
	go func() { stopped <- server.Run(running) }()
	err = clientOf(t, socket, "").Leave(t.Context())
	stop()
	if err := errors.Join(err, <-stopped); err != nil {
		t.Error(err)
	}
}

// rejoinFunc is a node whose rejoin a test controls.
type rejoinFunc struct {
	api.Node
	rejoin func() error
}

func (n rejoinFunc) Rejoin() error { return n.rejoin() }

// The process stops its server as soon as the node has stopped, and restarts after that.
func TestRejoin_ResponseOutlivesServer(t *testing.T) {
	running, stop := context.WithCancel(t.Context())
	defer stop()
	socket := filepath.Join(t.TempDir(), api.SocketName)
	server, err := api.NewServer(rejoinFunc{startReady(t), func() error {
		stop()
		<-time.After(200 * time.Millisecond)
		return nil
	}}, api.ServerConfig{Socket: socket})
	if err != nil {
		t.Fatal(err)
	}
	stopped := make(chan error)
	go func() { stopped <- server.Run(running) }()
	_, err = clientOf(t, socket, "").Do(t.Context(), admin.Request{Method: "POST", Path: "/v1/rejoin"}, nil)
	stop()
	if err := errors.Join(err, <-stopped); err != nil {
		t.Error(err)
	}
}

func TestLeave_Timeout(t *testing.T) {
	n := startReady(t)
	left := make(chan time.Duration, 1)
	c := clientOf(t, serve(t, leaveFunc{n, func(ctx context.Context) error {
		deadline, _ := ctx.Deadline()
		left <- time.Until(deadline).Round(time.Minute)
		return nil
	}}).url, "")
	hour, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	for ctx, want := range map[context.Context]time.Duration{t.Context(): 2 * time.Minute, hour: time.Hour} {
		if err := c.Leave(ctx); err != nil {
			t.Fatal(err)
		}
		if got := <-left; got != want {
			t.Errorf("the node was given %v, want %v", got, want)
		}
	}
}

func TestMembership_Refusals(t *testing.T) {
	n := startReady(t)
	guarded := serve(t, n, api.WithToken("secret"))
	for _, r := range []struct{ method, path string }{
		{"POST", "/v1/leave"},
		{"POST", "/v1/rejoin"},
		{"DELETE", "/v1/members/n2"},
		{"GET", "/v1/backup"},
		{"POST", "/v1/upgrade/finalize"},
	} {
		guarded.call(r.method, r.path, "").refused(401, "unauthenticated")
	}
	// A caller that names another node must not stop this one.
	s := serve(t, leaveFunc{n, func(context.Context) error { return errors.New("Leave was called") }})
	s.call("POST", "/v1/leave", `{"node_id": "n2"}`).refused(400, "invalid_argument", "node_id")
	s = serve(t, n)
	s.call("POST", "/v1/rejoin", `{"node_id": "n2"}`).refused(400, "invalid_argument", "node_id")
	s.call("POST", "/v1/rejoin", "").refused(409, "wrong_state")
	s.call("POST", "/v1/upgrade/finalize", `{"version": 12}`).refused(400, "invalid_argument", "version")
}

func TestFinalizeUpgrade(t *testing.T) {
	s := serve(t, startDelayed(t))
	if got := s.call("GET", "/v1/status", "").ok(200).at("rollback"); got != "possible" {
		t.Errorf("rollback is %v during the delay, want possible", got)
	}
	for range 2 {
		if got := s.call("POST", "/v1/upgrade/finalize", "").ok(200).at("rollback"); got != "impossible" {
			t.Errorf("rollback is %v, want impossible", got)
		}
	}
}

func TestMembership_Shrink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
		c.WaitReady()
		c.WaitVoters(3)
		time.Sleep(5 * time.Second)
		first, second := socketHandler(c.Node(0)), socketHandler(c.Node(1))
		remove := "DELETE /v1/members/" + c.Node(2).ID()
		expect(t, first, "DELETE /v1/members/nobody", 404, "not_found")
		expect(t, first, remove, 409, "wrong_state")

		c.Crash(2)
		time.Sleep(5 * time.Second)
		expect(t, second, "POST /v1/leave", 409, "no majority")
		expect(t, first, remove, 204, "")
		expect(t, second, "POST /v1/leave", 204, "")
		<-c.Done(1)
		if err := c.Err(1); err != nil {
			t.Errorf("the node that left ended with %v", err)
		}
		time.Sleep(5 * time.Second)
		expect(t, first, "GET /v1/status", 200, `"voters":1,"alive":1,"ok":true`)
		expect(t, first, "POST /v1/leave", 409, "wrong_state")
	})
}

// Without a quorum the refusal must not take the two minutes that a drain may.
func TestMembership_NoQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
		c.WaitReady()
		h, gone := socketHandler(c.Node(0)), c.Node(2).ID()
		c.Crash(1)
		c.Crash(2)
		time.Sleep(5 * time.Second)
		for _, request := range []string{"POST /v1/leave", "DELETE /v1/members/" + gone} {
			began := time.Now()
			expect(t, h, request, 503, "no_quorum")
			if took := time.Since(began); took > 5*time.Second {
				t.Errorf("%s took %v", request, took)
			}
		}
		expect(t, socketHandler(rejoinFunc{c.Node(0), func() error { return nil }}), "POST /v1/rejoin", 204, "")
		expect(t, h, "GET /healthz", 200, "")
	})
}

func TestClient_RemoveMember(t *testing.T) {
	c := clientOf(t, serve(t, startReady(t)).url, "")
	if err := c.RemoveMember(t.Context(), "zone/a?b"); !errors.Is(err, fsm.ErrNotFound) || !strings.Contains(err.Error(), "zone/a?b") {
		t.Errorf("an unknown member: %v", err)
	}
	if err := c.RemoveMember(t.Context(), ""); fsm.CodeOf(err) != fsm.CodeInvalidArgument {
		t.Errorf("no ID: %v", err)
	}
}

func TestStatus_FailureTolerance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
		c.WaitReady()
		leader := c.WaitLeader()
		h := socketHandler(c.Node(leader))
		for i, want := range []string{
			`"quorum":{"voters":3,"alive":3,"ok":true,"failure_tolerance":1}`,
			`"quorum":{"voters":3,"alive":2,"ok":true,"failure_tolerance":0}`,
			`"quorum":{"voters":3,"alive":1,"ok":false,"failure_tolerance":0}`,
		} {
			if i > 0 {
				c.Crash((leader + i) % 3)
			}
			time.Sleep(5 * time.Second)
			expect(t, h, "GET /v1/status", 200, want)
		}
	})
}

func TestStatus_NamesDeadVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{})
		c.WaitReady()
		leader := c.WaitLeader()
		follower, dead := (leader+1)%3, (leader+2)%3
		ids := []string{c.Node(dead).ID(), c.Node(leader).ID()}
		c.Crash(dead)
		for _, i := range []int{leader, follower} {
			c.Until(time.Minute, "a lower count", func() bool { return c.Node(i).Status().Quorum.Alive == 2 })
			expect(t, socketHandler(c.Node(i)), "GET /v1/status", 200, `"unavailable_voters":["`+ids[0]+`"]`)
		}
		c.Crash(leader)
		time.Sleep(10 * time.Second)
		expect(t, socketHandler(c.Node(follower)), "GET /v1/status", 200, `"unavailable_voters":["`+min(ids[0], ids[1])+`","`+max(ids[0], ids[1])+`"]`)
	})
}

// beforeGossip is a node that knows a member only from the raft configuration.
type beforeGossip struct{ api.Node }

func (beforeGossip) Members() []node.Member { return []node.Member{{NodeID: "n2"}} }

func TestMembers_GossipUnknown(t *testing.T) {
	expect(t, socketHandler(beforeGossip{startReady(t)}), "GET /v1/members", 200, `"gossip":"unknown"`)
}
