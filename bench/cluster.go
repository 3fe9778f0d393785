//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// product is one of the systems that are compared.
type product struct {
	name string
	// command returns the command that runs a server of c.
	command func(c *cluster, cfg serverConfig) *exec.Cmd
	// dial waits until the server is ready, and returns a connection that uses no other.
	dial func(ctx context.Context, cfg serverConfig) (conn, error)
}

var allProducts = []product{
	{"miwnode", miwnodeCommand, dialMiwnode},
	{"etcd", func(_ *cluster, cfg serverConfig) *exec.Cmd { return childCommand(roleEtcd, cfg) }, dialEtcd},
	{"nats", func(_ *cluster, cfg serverConfig) *exec.Cmd { return childCommand(roleNATS, cfg) }, dialNATS},
}

// operation is a call of a server.
type operation = func(context.Context) error

// conn is a client of one server. It is safe for concurrent use, with different keys.
type conn interface {
	// leads reports whether the server is the leader.
	leads(ctx context.Context) (bool, error)
	// lock takes a key as the product's client library does.
	lock(ctx context.Context, key string) (unlock operation, err error)
	// bareLock takes a free key with one request. unlock makes another.
	bareLock(ctx context.Context, key string) (unlock operation, err error)
	// write commits a write to a key that has not been used before.
	write(ctx context.Context, key string) error
	close()
}

// leaseConn is the conn of a product that has sessions, and whose lock waits in a queue.
type leaseConn interface {
	conn
	// openSession opens a session that lasts as long as renew is called.
	openSession(ctx context.Context) (renew operation, err error)
	// awaitWaiter returns once a call of lock is waiting for the key.
	awaitWaiter(ctx context.Context, key string) error
}

// sessionTTL is the TTL of all sessions.
const sessionTTL = 10 * time.Second

// serverConfig is what a server process is told.
type serverConfig struct {
	Index        int
	Dir          string
	Peer, Client string   // the addresses to listen on
	Founders     []string // the Peer addresses of the first three servers
}

// server is a server process.
type server struct {
	serverConfig
	*localcluster.Process      // nil until launch
	conn                  conn // nil until connect
}

// cluster is the server processes of one product, for one round of a case.
type cluster struct {
	*bench
	product  product
	name     string
	embedded string // see benchCase
	servers  []*server
	orphans  []*os.Process // descendants of killed servers
}

// newCluster returns a cluster of three servers that have not been started.
func (b *bench) newCluster(p product, name, embedded string) (*cluster, error) {
	c := &cluster{bench: b, product: p, name: name, embedded: embedded}
	if err := os.Mkdir(c.path(""), 0o700); err != nil {
		return nil, err
	}
	return c, c.grow(3)
}

func (c *cluster) path(name string) string { return filepath.Join(c.dir, c.name, name) }

// grow adds servers up to a total of size, without starting them.
func (c *cluster) grow(size int) error {
	for i := len(c.servers); i < size; i++ {
		addrs, err := localcluster.FreeAddrs(2)
		if err != nil {
			return err
		}
		c.servers = append(c.servers, &server{serverConfig: serverConfig{Index: i, Dir: c.path(strconv.Itoa(i)), Peer: addrs[0], Client: addrs[1]}})
	}
	for _, s := range c.servers {
		s.Founders = []string{c.servers[0].Peer, c.servers[1].Peer, c.servers[2].Peer}
	}
	return nil
}

// launch starts or restarts servers without waiting for them.
func (c *cluster) launch(servers ...*server) error {
	log, err := os.OpenFile(c.path("log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	for _, s := range servers {
		cmd := c.product.command(c, s.serverConfig)
		if c.profiles != "" {
			cmd.Env = append(cmd.Env, profileVariable+"="+s.profile())
		}
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
		cmd.Stderr = log
		if s.Process, err = localcluster.Start(cmd); err != nil {
			return err
		}
	}
	return nil
}

func (s *server) profile() string { return s.Dir + ".pprof" }

// connect waits until the servers are ready, and connects to those that have no connection.
func (c *cluster) connect(ctx context.Context, servers ...*server) error {
	for _, s := range servers {
		if s.conn != nil {
			continue
		}
		ctx, cancel := s.WhileRunning(ctx)
		conn, err := c.product.dial(ctx, s.serverConfig)
		cancel()
		if err != nil {
			return fmt.Errorf("server %d is not ready: %w", s.Index, err)
		}
		s.conn = conn
		if err := c.cleanUpAfter(s); err != nil {
			return err
		}
	}
	return nil
}

// cleanUpAfter tells the cleaner of a server's guard, which outlives its node to close the session.
func (c *cluster) cleanUpAfter(s *server) error {
	for _, pid := range localcluster.Descendants(s.PID()) {
		if _, err := fmt.Fprintln(c.cleaner, pid); err != nil {
			return err
		}
	}
	return nil
}

func (s *server) disconnect() {
	if s.conn != nil {
		s.conn.close()
		s.conn = nil
	}
}

// start starts the three servers and connects to them. It returns them with the leader first.
func (c *cluster) start(ctx context.Context) (servers []*server, err error) {
	if err := c.launch(c.servers...); err != nil {
		return nil, err
	}
	if err := c.connect(ctx, c.servers...); err != nil {
		return nil, err
	}
	err = localcluster.Retry(ctx, func(ctx context.Context) error {
		for i, s := range c.servers {
			if leads, err := s.conn.leads(ctx); err != nil || leads {
				servers = []*server{s, c.servers[(i+1)%3], c.servers[(i+2)%3]}
				return err
			}
		}
		return errors.New("there is no leader")
	})
	return servers, err
}

// kill sends SIGKILL to a server, and returns the time at which it did. The server's descendants
// live until the cluster is closed.
func (c *cluster) kill(s *server) time.Time {
	for _, pid := range localcluster.Descendants(s.PID()) {
		if p, err := os.FindProcess(pid); err == nil {
			c.orphans = append(c.orphans, p)
		}
	}
	at := time.Now()
	_ = s.Cmd.Process.Kill() // it may have exited
	return at
}

// restart stops a server with SIGTERM, and starts it again without waiting for it.
func (c *cluster) restart(s *server) error {
	if syncutil.IsClosed(s.Exited()) {
		return fmt.Errorf("server %d has exited", s.Index)
	}
	if err := localcluster.Stop(time.Minute, s.Process); err != nil {
		return err
	}
	return c.launch(s)
}

// close kills the servers and removes their data. It returns failure, if that is not nil, with
// the end of the servers' log.
func (c *cluster) close(failure error) error {
	if log, _ := os.ReadFile(c.path("log")); failure != nil && len(log) > 0 {
		failure = fmt.Errorf("%w\nend of the servers' log:\n%s", failure, log[max(0, len(log)-2000):])
	}
	for _, s := range c.servers {
		s.disconnect()
	}
	for _, s := range c.servers {
		if s.Process != nil {
			c.kill(s)
		}
	}
	for _, p := range c.orphans {
		_ = p.Kill() // it may have exited
		_ = p.Release()
	}
	for _, s := range c.servers {
		if s.Process != nil {
			<-s.Exited()
		}
	}
	return errors.Join(failure, os.RemoveAll(c.path("")))
}
