//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/clienthook"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/wire"
)

// buildMiwnode builds ../cmd/miwnode in dir, with profile.go added to it.
func buildMiwnode(ctx context.Context, dir string) (string, error) {
	root, err := filepath.Abs("..")
	if err != nil {
		return "", err
	}
	profiler := filepath.Join(root, "bench", "profile.go")
	if _, err := os.Stat(profiler); err != nil {
		return "", errors.New("run this program in the directory bench, or give -miwnode")
	}
	binary, overlay := filepath.Join(dir, "miwnode"), filepath.Join(dir, "overlay.json")
	text, _ := json.Marshal(map[string]map[string]string{"Replace": {filepath.Join(root, "cmd", "miwnode", "bench_profile.go"): profiler}})
	if err := os.WriteFile(overlay, text, 0o600); err != nil {
		return "", err
	}
	build := exec.CommandContext(ctx, "go", "build", "-overlay", overlay, "-o", binary, "./cmd/miwnode")
	build.Dir, build.Stderr = root, os.Stderr
	build.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := build.Run(); err != nil {
		return "", fmt.Errorf("build miwnode: %w", err)
	}
	return binary, nil
}

func miwnodeCommand(c *cluster, cfg serverConfig) *exec.Cmd {
	cmd := exec.Command(c.miwnode, "start")
	if c.embedded != "" {
		cmd = childCommand(c.embedded, cfg)
		cmd.Env = append(cmd.Env, "MIW_INSECURE=true") // or an App requires an API token
	}
	cmd.Env = append(cmd.Environ(), "MIW_DATA_DIR="+cfg.Dir, "MIW_BIND="+cfg.Peer, "MIW_API="+cfg.Client,
		"MIW_JOIN="+strings.Join(cfg.Founders, ","), "MIW_LOG_LEVEL=warn")
	if cfg.Index < len(cfg.Founders) {
		cmd.Env = append(cmd.Env, "MIW_BOOTSTRAP_EXPECT=3")
	}
	return cmd
}

// serveSingleton runs an application that embeds a node and contends for the singleton.
func serveSingleton(ctx context.Context) error {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		return err
	}
	app.Singleton(singletonKey, func(_ context.Context, l *miwnode.Lease) error {
		return recordTerm(app.Node().DataDir(), l.Draining())
	})
	return app.Run(ctx)
}

// miwnodeConn calls the HTTP API over TCP: through package client for lock and openSession, and
// with plain requests otherwise.
type miwnodeConn struct {
	cfg     serverConfig
	library *client.Client
	api     *admin.Client
	session string // of the plain requests
	stop    context.CancelFunc
	renewer sync.WaitGroup
}

func newAPIClient(cfg serverConfig) (*admin.Client, error) {
	return admin.NewClient(admin.Config{Addr: "http://" + cfg.Client})
}

func dialMiwnode(ctx context.Context, cfg serverConfig) (_ conn, err error) {
	m := &miwnodeConn{cfg: cfg}
	if m.api, err = newAPIClient(cfg); err != nil {
		return nil, err
	}
	if m.library, err = client.New(client.Config{Addrs: []string{"http://" + cfg.Client}, TTL: sessionTTL}); err != nil {
		return nil, err
	}
	err = localcluster.Retry(ctx, func(ctx context.Context) error {
		status, err := m.status(ctx)
		if err == nil && !status.Ready {
			err = errors.New(status.ReadyReason)
		}
		if err == nil {
			m.session, err = openMiwnodeSession(ctx, m.api)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	ctx, m.stop = context.WithCancel(context.Background())
	m.renewer.Go(func() {
		for syncutil.Sleep(ctx, sessionTTL/5) == nil {
			_ = keepAlive(ctx, m.api, m.session) // if the session expires, the next acquire fails
		}
	})
	return m, nil
}

func post(ctx context.Context, c *admin.Client, path string, body, out any) error {
	_, err := c.Do(ctx, admin.Request{Method: "POST", Path: path, Body: body}, out)
	return err
}

func openMiwnodeSession(ctx context.Context, c *admin.Client) (id string, err error) {
	var s wire.Session
	err = post(ctx, c, "/v1/sessions", wire.OpenSessionRequest{TTL: wire.Duration(sessionTTL)}, &s)
	return s.SessionID, err
}

func keepAlive(ctx context.Context, c *admin.Client, session string) error {
	return post(ctx, c, "/v1/sessions/"+session+"/keepalive", nil, new(wire.KeptAlive))
}

func (m *miwnodeConn) status(ctx context.Context) (s wire.Status, err error) {
	_, err = m.api.Do(ctx, admin.Request{Method: "GET", Path: "/v1/status"}, &s)
	return s, err
}

func (m *miwnodeConn) leads(ctx context.Context) (bool, error) {
	s, err := m.status(ctx)
	return s.Role == "leader", err
}

func (m *miwnodeConn) lock(ctx context.Context, key string) (operation, error) {
	l, err := m.library.Acquire(ctx, key)
	if err != nil {
		return nil, err
	}
	return l.Release, nil
}

func (m *miwnodeConn) bareLock(ctx context.Context, key string) (operation, error) {
	var got wire.Acquired
	err := post(ctx, m.api, "/v1/leases/acquire", wire.AcquireRequest{Key: key, SessionID: m.session}, &got)
	return func(ctx context.Context) error {
		return post(ctx, m.api, "/v1/leases/release", wire.ReleaseRequest{Key: key, Token: got.Token, SessionID: m.session}, nil)
	}, err
}

func (m *miwnodeConn) write(ctx context.Context, key string) error {
	_, err := m.bareLock(ctx, key)
	return err
}

// openSession opens a session of the shared client. Its own loop sends the keep-alives.
func (m *miwnodeConn) openSession(ctx context.Context) (operation, error) {
	s, err := m.library.OpenSession(ctx)
	return func(context.Context) error { return clienthook.Renew(s) }, err
}

func (m *miwnodeConn) awaitWaiter(ctx context.Context, key string) error {
	return localcluster.Retry(ctx, func(ctx context.Context) error {
		var list wire.Leases
		_, err := m.api.Do(ctx, admin.Request{Method: "GET", Path: "/v1/leases", Query: map[string][]string{"key": {key}}}, &list)
		if err == nil && (len(list.Leases) == 0 || list.Leases[0].Waiters == 0) {
			err = errors.New("nobody waits")
		}
		return err
	})
}

func (m *miwnodeConn) close() {
	m.stop()
	m.renewer.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_, _ = m.api.Do(ctx, admin.Request{Method: "DELETE", Path: "/v1/sessions/" + m.session}, nil) // otherwise it expires
	_ = m.library.Close()
	m.api.Close()
}
