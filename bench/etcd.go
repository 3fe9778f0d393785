//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// serveEtcd runs an etcd server with the default settings, which include fsync.
func serveEtcd(ctx context.Context, cfg serverConfig) error {
	ec := embed.NewConfig()
	ec.Name, ec.Dir, ec.LogLevel = fmt.Sprint("e", cfg.Index), cfg.Dir, "error"
	ec.ListenPeerUrls = []url.URL{{Scheme: "http", Host: cfg.Peer}}
	ec.ListenClientUrls = []url.URL{{Scheme: "http", Host: cfg.Client}}
	ec.AdvertisePeerUrls, ec.AdvertiseClientUrls = ec.ListenPeerUrls, ec.ListenClientUrls
	var founders []string
	for i, addr := range cfg.Founders {
		founders = append(founders, fmt.Sprintf("e%d=http://%s", i, addr))
	}
	ec.InitialCluster = strings.Join(founders, ",")
	e, err := embed.StartEtcd(ec)
	if err != nil {
		return err
	}
	defer e.Close() // transfers leadership
	select {
	case <-ctx.Done():
		return nil
	case err := <-e.Err():
		return err
	}
}

// etcdConn is a gRPC client with one session.
type etcdConn struct {
	client  *clientv3.Client
	session *concurrency.Session
}

func dialEtcd(ctx context.Context, cfg serverConfig) (conn, error) {
	// By default, gRPC waits a second before it dials a starting server again.
	promptly := grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 5 * time.Millisecond, Multiplier: 1, MaxDelay: 5 * time.Millisecond},
		MinConnectTimeout: 20 * time.Second,
	})
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{cfg.Client}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{promptly}})
	if err != nil {
		return nil, err
	}
	e := &etcdConn{client: client}
	err = localcluster.Retry(ctx, func(ctx context.Context) error {
		lease, err := client.Grant(ctx, int64(sessionTTL.Seconds()))
		if err == nil {
			e.session, err = concurrency.NewSession(client, concurrency.WithLease(lease.ID))
		}
		return err
	})
	if err != nil {
		e.close()
		return nil, err
	}
	return e, nil
}

func (e *etcdConn) leads(ctx context.Context) (bool, error) {
	s, err := e.client.Status(ctx, e.client.Endpoints()[0])
	return err == nil && s.Leader == s.Header.MemberId, err
}

func (e *etcdConn) lock(ctx context.Context, key string) (operation, error) {
	m := concurrency.NewMutex(e.session, key)
	return m.Unlock, m.Lock(ctx)
}

func (e *etcdConn) bareLock(ctx context.Context, key string) (operation, error) {
	resp, err := e.client.Txn(ctx).
		If(clientv3.Compare(clientv3.CreateRevision(key), "=", 0)).
		Then(clientv3.OpPut(key, "", clientv3.WithLease(e.session.Lease()))).Commit()
	if err == nil && !resp.Succeeded {
		err = fmt.Errorf("%s is held", key)
	}
	return func(ctx context.Context) error {
		_, err := e.client.Delete(ctx, key)
		return err
	}, err
}

func (e *etcdConn) write(ctx context.Context, key string) error {
	_, err := e.client.Put(ctx, key, "")
	return err
}

// openSession renews over a stream that stays open. KeepAliveOnce would open one for each call.
func (e *etcdConn) openSession(ctx context.Context) (operation, error) {
	lease, err := e.client.Grant(ctx, int64(sessionTTL.Seconds()))
	if err != nil {
		return nil, err
	}
	stream, err := etcdserverpb.NewLeaseClient(e.client.ActiveConnection()).LeaseKeepAlive(ctx)
	return func(context.Context) error {
		if err := stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(lease.ID)}); err != nil {
			return err
		}
		resp, err := stream.Recv()
		if err == nil && resp.TTL <= 0 {
			err = errors.New("the lease has expired")
		}
		return err
	}, err
}

func (e *etcdConn) awaitWaiter(ctx context.Context, key string) error {
	return localcluster.Retry(ctx, func(ctx context.Context) error {
		resp, err := e.client.Get(ctx, key+"/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err == nil && resp.Count < 2 {
			err = errors.New("nobody waits")
		}
		return err
	})
}

// close leaves the session to expire.
func (e *etcdConn) close() { _ = e.client.Close() }
