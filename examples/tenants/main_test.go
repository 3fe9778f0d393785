//go:build unix

package main

import (
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/examples/tenants/eventspb"
)

const tenantCount = 9

// publishFunc calls one replica over one protocol. It never retries.
type publishFunc func(ctx context.Context, tenant, payload string) (*eventspb.Receipt, error)

// dial returns a new client of each kind.
func dial(t *testing.T, addr string) []publishFunc {
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableRetry())
	check(t, err)
	t.Cleanup(func() { conn.Close() })
	withGRPC := func(ctx context.Context, tenant, payload string) (*eventspb.Receipt, error) {
		return eventspb.NewEventsClient(conn).Publish(metadata.AppendToOutgoingContext(ctx, "tenant", tenant), &eventspb.Event{Payload: payload})
	}

	h2c := &http.Transport{Protocols: new(http.Protocols)}
	h2c.Protocols.SetUnencryptedHTTP2(true)
	client := connect.NewClient(connecthttp.NewTransport(&http.Client{Transport: h2c}, "http://"+addr, connecthttp.WithGRPC()))
	withConnect := func(ctx context.Context, tenant, payload string) (*eventspb.Receipt, error) {
		ctx, info := connect.NewClientContext(ctx)
		info.RequestHeader().Set("tenant", tenant)
		spec := connect.Spec{Procedure: eventspb.Events_Publish_FullMethodName, StreamType: connect.StreamTypeUnary}
		receipt := new(eventspb.Receipt)
		return receipt, client.CallUnary(ctx, spec, &eventspb.Event{Payload: payload}, receipt)
	}

	plain := &http.Client{Transport: new(http.Transport), Timeout: time.Minute}
	withHTTP := func(_ context.Context, tenant, payload string) (*eventspb.Receipt, error) {
		resp, err := plain.Post("http://"+addr+"/tenants/"+tenant+"/events", "text/plain", strings.NewReader(payload))
		if err != nil {
			return nil, err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != http.StatusOK {
			return nil, fmt.Errorf("%s: %s (%v)", resp.Status, body, err)
		}
		receipt := new(eventspb.Receipt)
		return receipt, json.Unmarshal(body, receipt)
	}
	return []publishFunc{withGRPC, withConnect, withHTTP}
}

// balancer spreads calls over the replicas that are in service.
type balancer struct {
	mu      sync.Mutex
	clients map[*replica][]publishFunc
}

func (b *balancer) set(r *replica, clients []publishFunc) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clients[r] = clients
}

func (b *balancer) pick(protocol int) publishFunc {
	b.mu.Lock()
	defer b.mu.Unlock()
	var all []publishFunc
	for _, clients := range b.clients {
		if clients != nil {
			all = append(all, clients[protocol])
		}
	}
	return all[rand.IntN(len(all))]
}

func expectCount(t *testing.T, db *pgxpool.Pool, want int64, query string) {
	t.Helper()
	eventually(t, func() error {
		var got int64
		if err := db.QueryRow(t.Context(), query).Scan(&got); err != nil || got != want {
			return fmt.Errorf("%s: got %d, %v, want %d", query, got, err, want)
		}
		return nil
	})
}

func TestRollingDeploy(t *testing.T) {
	db := startPostgres(t)
	replicas := startReplicas(t)
	_, err := db.Exec(t.Context(), `INSERT INTO tenants (id, dsn, nightly)
		SELECT 't' || i, 'password=hunter2', '@every 5s' FROM generate_series(0, $1 - 1) i`, tenantCount)
	check(t, err)
	expectCount(t, db, tenantCount, `SELECT count(*) FROM fences WHERE key LIKE 'tenants/%'`)
	lb := &balancer{clients: map[*replica][]publishFunc{}}
	for _, r := range replicas {
		lb.set(r, dial(t, r.addr))
	}

	var calls atomic.Int64
	var callers sync.WaitGroup
	calling, stopCalling := context.WithCancel(t.Context())
	defer callers.Wait()
	defer stopCalling()
	for caller := range 6 {
		callers.Go(func() {
			for tick := time.Tick(20 * time.Millisecond); calling.Err() == nil; <-tick {
				tenant := fmt.Sprint("t", rand.IntN(tenantCount))
				receipt, err := lb.pick(caller%3)(t.Context(), tenant, fmt.Sprint(tenant, " ", calls.Add(1)))
				if err != nil || receipt.Tenant != tenant {
					t.Errorf("a call for %s with client %d returned %v, %v", tenant, caller%3, receipt, err)
					return
				}
			}
		})
	}
	awaitCalls := func(n int64) {
		want := calls.Load() + n
		eventually(t, func() error {
			if calls.Load() < want && !t.Failed() {
				return errors.New("the callers are blocked")
			}
			return nil
		})
	}
	for range 2 {
		for _, r := range replicas {
			lb.set(r, nil)
			awaitCalls(60) // like a preStop hook
			r.stop()
			r.start()
			r.awaitReady()
			lb.set(r, dial(t, r.addr))
			awaitCalls(200)
		}
		_, err := db.Exec(t.Context(), `UPDATE tenants SET plan = 'pro'`) // restarts every run
		check(t, err)
	}
	stopCalling()
	callers.Wait()
	t.Logf("%d calls", calls.Load())

	expectCount(t, db, calls.Load(), `SELECT count(DISTINCT payload) FROM delivered WHERE payload LIKE tenant || ' %'`)
	expectCount(t, db, calls.Load(), `SELECT count(*) FROM delivered`)
	expectCount(t, db, 0, `SELECT count(*) FROM (SELECT token < lag(token) OVER (PARTITION BY tenant ORDER BY seq) AS stale FROM delivered) d WHERE stale`)
	expectCount(t, db, tenantCount, `SELECT count(DISTINCT tenant) FROM invoices`)
	eventually(t, func() error {
		receipt, err := lb.pick(0)(t.Context(), "t0", "last")
		if err == nil && receipt.Plan != "pro" {
			err = errors.New("the owner still has the old plan")
		}
		return err
	})
	for _, r := range replicas {
		r.stop()
		if strings.Contains(r.log.String(), "hunter2") {
			t.Errorf("the log of %s has a password", r.id)
		}
	}
	checkTraces(t, replicas)
}

// checkTraces requires a span of a nightly job, and that each forwarded request continues on another replica.
func checkTraces(t *testing.T, replicas []*replica) {
	type span struct {
		Name                string
		SpanKind            int
		SpanContext, Parent struct{ SpanID string }
	}
	const client = 3
	forwardedBy, continuedBy := map[string]*replica{}, map[string]*replica{}
	nightly := 0
	for _, r := range replicas {
		for spans := jsontext.NewDecoder(&r.spans); spans.PeekKind() == '{'; {
			var s span
			check(t, json.UnmarshalDecode(spans, &s))
			continuedBy[s.Parent.SpanID] = r
			if s.SpanKind == client {
				forwardedBy[s.SpanContext.SpanID] = r
			}
			if s.Name == "schedule nightly" {
				nightly++
			}
		}
	}
	continued := 0
	for id, r := range forwardedBy {
		if next := continuedBy[id]; next != nil && next != r {
			continued++
		}
	}
	// An attempt that finds its owner gone has a span too.
	if nightly == 0 || continued == 0 || continued < len(forwardedBy)*9/10 {
		t.Errorf("%d nightly jobs have spans; %d of %d forwarded requests continue their traces", nightly, continued, len(forwardedBy))
	}
}

func TestFormerOwnerCannotWrite(t *testing.T) {
	db := startPostgres(t)
	_, err := db.Exec(t.Context(), schema)
	check(t, err)
	app, err := miwnode.New(func(c *miwnode.Config) { c.Node.DataDir = tempDir(t) })
	check(t, err)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = app.Run(t.Context()) })

	var stores []*store
	for range 2 {
		l, err := app.Acquire(t.Context(), "acme")
		check(t, err)
		stores = append(stores, &store{db: db, tenant: "acme", lease: l})
		check(t, stores[len(stores)-1].enqueue(t.Context(), "event"))
		check(t, l.Release(t.Context()))
	}
	if err := stores[0].enqueue(t.Context(), "late"); err == nil {
		t.Error("the former owner can write")
	}
	expectCount(t, db, 2, `SELECT count(*) FROM outbox`)
}
