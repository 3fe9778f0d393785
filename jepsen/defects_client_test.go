package jepsen_test

import (
	"context"
	"encoding/json"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// These bugs of the node are planted around its handler, in serveWithDefects.
const (
	withdrawAfterWrite   = "WithdrawAfterWrite"   // ends the grants in a response whose write failed
	deltaDropsRevocation = "DeltaDropsRevocation" // leaves revoked and ended leases out of a keep-alive's changes
	releaseIgnored       = "ReleaseIgnored"       // acknowledges a release without proposing it
)

// TestDefect_Client plants bugs in the rules by which a client may use a grant.
func TestDefect_Client(t *testing.T) {
	skipIfRaceOrShort(t)
	for _, d := range []struct{ bug, fault, want string }{
		{withdrawAfterWrite, "http-fail-write", harness.CheckOverlap},
		{deltaDropsRevocation, "http-repeat-request", harness.CheckOverlap},
		{releaseIgnored, "http-repeat-request", "client-recovery"},
	} {
		t.Run(d.bug, func(t *testing.T) {
			t.Parallel()
			cfg := simConfig{name: d.bug, api: true, nodes: 1, defect: d.bug}
			searchSeedsWith(t, simulateClients, cfg, []harness.Fault{harness.HTTPFault(d.fault)}, d.want)
		})
	}
	for _, d := range []directedCase{
		{name: "InheritAtResponse", defect: "InheritAtResponse", schedule: lateGrant},
		{name: "ValidFromAcquire", defect: "ValidFromAcquire", schedule: unrenewedGrant},
	} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			d.want, d.edit = harness.CheckOverlap, func(cfg *simConfig) { cfg.api = true }
			runDirected(t, d)
		})
	}
}

// acquiredBody matches an wire.Acquired, alone or in a batch.
var acquiredBody = regexp.MustCompile(`"revision":\d+,"key":"([^"]+)","token":(\d+)`)

// serveWithDefects is serveHTTP with the planted bugs of the node.
func (s *simCluster) serveWithDefects(ctx context.Context, req harness.HTTPRequest) (harness.HTTPResponse, error) {
	if s.cfg.defect == releaseIgnored && req.Head.URL.Path == "/v1/leases/release" {
		return harness.HTTPResponse{Status: http.StatusOK, Body: []byte(`{"revision":1}`)}, nil
	}
	resp, err := s.serveHTTP(ctx, req)
	if s.cfg.defect == withdrawAfterWrite && req.FailWrite {
		for _, grant := range acquiredBody.FindAllStringSubmatch(string(resp.Body), -1) {
			if l := s.leaseOf(grant[1]); l != nil && strconv.FormatUint(l.Token, 10) == grant[2] {
				_ = s.submit(ctx, &fsm.Release{Key: l.Key, Token: l.Token, SessionId: l.SessionID})
			}
		}
	}
	if s.cfg.defect == deltaDropsRevocation && strings.HasSuffix(req.Head.URL.Path, "/keepalive") {
		resp.Body = withoutRevocations(resp.Body)
	}
	return resp, err
}

func withoutRevocations(body []byte) []byte {
	var k wire.KeptAlive
	if json.Unmarshal(body, &k) == nil && k.Since != 0 {
		k.Leases, k.Ended = slices.DeleteFunc(k.Leases, func(l wire.KeptLease) bool { return l.State == "revoked" }), nil
		body, _ = json.Marshal(k)
	}
	return body
}

// leaseOf returns the lease of key on any ready node, or nil.
func (s *simCluster) leaseOf(key string) *fsm.Lease {
	if p := s.any(); p != nil {
		l, _ := p.n.View().Lease(key)
		return l
	}
	return nil
}

// contend opens a session with a TTL of 10 s in each of two clients. The first asks for the key "k"
// after 3 s, with its requests passing through serve, and the second a second later. Both work for
// as long as they may. It runs in a bubble.
func (s *simCluster) contend(t *testing.T, serve serveFunc) {
	ctx, cancel := context.WithTimeout(s.ctx, 20*time.Second)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	for i, serve := range []serveFunc{serve, s.serveHTTP} {
		network := harness.NewHTTPNetwork(s.r, s.cfg.seed, s, serve)
		c, err := harness.NewGoClient(network, client.Config{Name: "go" + strconv.Itoa(i+1), Addrs: []string{"http://n1"}}, 1)
		if err != nil {
			t.Fatal(err)
		}
		wg.Go(func() {
			defer network.Close()
			defer c.Close()
			session, err := c.OpenSession(ctx)
			if err != nil {
				t.Error(err)
				return
			}
			time.Sleep(time.Duration(3+i) * time.Second)
			if l, err := session.Acquire(ctx, "k"); err == nil {
				c.Work(ctx, l, time.Minute, true)
			} else if i == 1 {
				t.Errorf("the second client did not get the key: %v", err)
			}
		})
	}
}

// lateGrant delays the response to an acquire until its grant has been revoked and has ended.
// Meanwhile only the session's keep-alives succeed.
func lateGrant(t *testing.T, s *simCluster) {
	var served atomic.Bool
	s.contend(t, func(ctx context.Context, req harness.HTTPRequest) (resp harness.HTTPResponse, err error) {
		if strings.HasPrefix(req.Head.URL.Path, "/v1/sessions") {
			return s.serveHTTP(ctx, req)
		}
		if served.Swap(true) {
			return resp, http.ErrHandlerTimeout
		}
		resp, err = s.serveHTTP(ctx, req)
		if l := s.leaseOf("k"); l == nil || s.submit(ctx, &fsm.Revoke{Key: "k", Token: l.Token, By: "operator"}) != nil {
			t.Error("the grant was not revoked")
		}
		time.Sleep(12 * time.Second)
		return resp, err
	})
}

// unrenewedGrant grants a key to a session whose keep-alives are all lost.
func unrenewedGrant(t *testing.T, s *simCluster) {
	s.contend(t, func(ctx context.Context, req harness.HTTPRequest) (harness.HTTPResponse, error) {
		if strings.HasSuffix(req.Head.URL.Path, "/keepalive") {
			return harness.HTTPResponse{}, http.ErrHandlerTimeout
		}
		return s.serveHTTP(ctx, req)
	})
}
