//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"sync"
	"time"

	natsserver "github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// serveNATS runs a NATS server with JetStream, as with "sync_interval: always".
func serveNATS(ctx context.Context, cfg serverConfig) error {
	client, peer := netip.MustParseAddrPort(cfg.Client), netip.MustParseAddrPort(cfg.Peer)
	opts := &natsserver.Options{
		ServerName: fmt.Sprint("n", cfg.Index), Host: client.Addr().String(), Port: int(client.Port()), NoSigs: true,
		JetStream: true, StoreDir: cfg.Dir, SyncAlways: true,
		Cluster: natsserver.ClusterOpts{Name: "bench", Host: peer.Addr().String(), Port: int(peer.Port())},
	}
	for _, addr := range cfg.Founders {
		opts.Routes = append(opts.Routes, &url.URL{Scheme: "nats", Host: addr})
	}
	s, err := natsserver.NewServer(opts)
	if err != nil {
		return err
	}
	s.ConfigureLogger()
	s.Start()
	<-ctx.Done()
	s.Shutdown()
	return nil
}

// natsConn is a connection to a key-value bucket with three replicas.
type natsConn struct {
	conn      *nats.Conn
	kv        jetstream.KeyValue
	stream    jetstream.Stream // of the bucket
	revisions sync.Map         // by key, of the last release of bareLock
}

var natsHolder = []byte("holder")

func dialNATS(ctx context.Context, cfg serverConfig) (conn, error) {
	n := &natsConn{}
	err := localcluster.Retry(ctx, func(context.Context) (err error) {
		n.conn, err = nats.Connect(cfg.Client, nats.NoReconnect())
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := localcluster.Retry(ctx, n.openBucket); err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

// openBucket creates the bucket if necessary, and checks that all replicas are current and that
// the stream responds to a write through this server.
func (n *natsConn) openBucket(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 250*time.Millisecond) // without a leader, there is no response
	defer cancel()
	js, err := jetstream.New(n.conn)
	if err != nil {
		return err
	}
	if n.kv, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "locks", Replicas: 3, Storage: jetstream.FileStorage}); err != nil {
		return err
	}
	if n.stream, err = js.Stream(ctx, "KV_locks"); err != nil {
		return err
	}
	if c := n.stream.CachedInfo().Cluster; c == nil || len(c.Replicas) != 2 || !c.Replicas[0].Current || !c.Replicas[1].Current {
		return errors.New("the bucket's replicas are not current")
	}
	return n.write(ctx, "ready")
}

// leads reports whether the server leads the bucket's stream.
func (n *natsConn) leads(ctx context.Context) (bool, error) {
	info, err := n.stream.Info(ctx)
	return err == nil && info.Cluster.Leader == n.conn.ConnectedServerName(), err
}

// errCodeInProgress refuses a conditional write because the key's previous write is in progress,
// which it can still be after its acknowledgement.
const errCodeInProgress jetstream.ErrorCode = 10164

// maxUnanswered limits the retries after "no response from stream". The library has waited half a
// second before each.
const maxUnanswered = 20

// untilAccepted repeats a write of a caller that is the key's only user while the server refuses
// it for the time being. Create also reads from any replica, which may not have seen the last
// release yet. A stream that has just been created may not respond yet.
func untilAccepted(write func() error) error {
	for unanswered := 0; ; {
		err := write()
		e, refused := errors.AsType[*jetstream.APIError](err)
		switch {
		case errors.Is(err, jetstream.ErrNoStreamResponse) && unanswered < maxUnanswered:
			unanswered++
		case errors.Is(err, jetstream.ErrKeyExists), refused && e.ErrorCode == errCodeInProgress:
		default:
			return err
		}
	}
}

func (n *natsConn) lock(ctx context.Context, key string) (operation, error) {
	var revision uint64
	err := untilAccepted(func() (err error) {
		revision, err = n.kv.Create(ctx, key, natsHolder)
		return err
	})
	return func(ctx context.Context) error {
		return untilAccepted(func() error { return n.kv.Delete(ctx, key, jetstream.LastRevision(revision)) })
	}, err
}

// bareLock expects the revision of its own last release, and so saves the two requests in
// which Create finds the marker of a deleted key.
func (n *natsConn) bareLock(ctx context.Context, key string) (operation, error) {
	update := func(ctx context.Context, value []byte) error {
		last, _ := n.revisions.Load(key)
		expected, _ := last.(uint64)
		return untilAccepted(func() error {
			revision, err := n.kv.Update(ctx, key, value, expected)
			n.revisions.Store(key, revision)
			return err
		})
	}
	return func(ctx context.Context) error { return update(ctx, nil) }, update(ctx, natsHolder)
}

func (n *natsConn) write(ctx context.Context, key string) error {
	_, err := n.kv.Put(ctx, key, natsHolder)
	return err
}

func (n *natsConn) close() { n.conn.Close() }
