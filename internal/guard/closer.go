package guard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Session identifies the node's session and how to close it.
type Session struct {
	ID string `json:"id"`
	// TTL bounds how long the guard retries; after that the session has expired anyway.
	TTL time.Duration `json:"ttl"`
	// RPC closes the session through the node's peers.
	RPC *RPC `json:"rpc,omitempty"`
	// HTTP closes the session through a node's HTTP API.
	HTTP *HTTP `json:"http,omitempty"`
	// Closer is a name passed to RegisterCloser. It is an alternative to RPC and HTTP.
	Closer string `json:"closer,omitempty"`
	// Param is passed to that closer.
	Param string `json:"param,omitempty"`
}

// RPC holds the identity that the node used in its handshakes, and the addresses of its peers.
type RPC struct {
	ClusterID string `json:"cluster_id"`
	NodeID    string `json:"node_id"`
	Boot      uint64 `json:"boot"`
	Nonce     string `json:"nonce"`
	Addr      string `json:"addr"`
	Peers     []Peer `json:"peers"`
	// CAFile, CertFile and KeyFile are the node's TLS files, read when needed. If all are
	// empty, TLS is not used.
	CAFile   string `json:"ca_file,omitempty"`
	CertFile string `json:"cert_file,omitempty"`
	KeyFile  string `json:"key_file,omitempty"`
	// PEM, if set, holds the contents of those three files, which are then not read.
	PEM [][]byte `json:"pem,omitempty"`
	// SharedName is the name given to transport.LoadSharedTLS, if any.
	SharedName string `json:"shared_name,omitempty"`
	// Secret is the text of the node's transport.Secret. It excludes the TLS material and GossipKey.
	Secret string `json:"secret,omitempty"`
	// GossipKey is the node's gossip key. A peer rejects the handshake if its own key differs
	// or this one is missing.
	GossipKey []byte `json:"gossip_key,omitempty"`
	// SameUser restricts calls without TLS to peers of the guard's own user.
	SameUser bool `json:"same_user,omitempty"`
}

// Peer is another node.
type Peer struct {
	NodeID string `json:"node_id"`
	Addr   string `json:"addr"` // host:port
}

// HTTP is a node's API.
type HTTP struct {
	// Addr is the path of a unix socket, or an http or https URL.
	Addr string `json:"addr"`
	// Token is sent as a bearer token; "" sends none.
	Token string `json:"token,omitempty"`
	// CAFile holds the CAs to trust for https. Empty means the system's CAs.
	CAFile string `json:"ca_file,omitempty"`
}

func (s *Session) validate() error {
	n := 0
	for _, set := range []bool{s.RPC != nil, s.HTTP != nil, s.Closer != ""} {
		if set {
			n++
		}
	}
	if s.ID == "" || s.TTL <= 0 || n != 1 {
		return errors.New("guard: Session: needs an ID, a TTL and exactly one of RPC, HTTP and Closer")
	}
	return nil
}

// Closer makes one attempt to close a session whose owner is dead. It returns nil if the
// session is closed or had already ended. It may run until ctx is done, and must return soon
// after.
type Closer func(ctx context.Context, s Session) error

var closers = struct {
	sync.Mutex
	byName map[string]Closer
}{byName: map[string]Closer{"rpc": closeRPC, "http": closeHTTP}}

// RegisterCloser registers a closer under a name. It must be called before Main, because the
// closer runs in the guard process.
func RegisterCloser(name string, c Closer) {
	closers.Lock()
	defer closers.Unlock()
	closers.byName[name] = c
}

// closerOf returns the closer that a session selects.
func closerOf(s Session) (Closer, error) {
	name := s.Closer
	switch {
	case s.RPC != nil:
		name = "rpc"
	case s.HTTP != nil:
		name = "http"
	}
	closers.Lock()
	defer closers.Unlock()
	if c, ok := closers.byName[name]; ok {
		return c, nil
	}
	return nil, fmt.Errorf("no closer %q is registered", name)
}

const (
	attemptTimeout = 3 * time.Second // for one call of a Closer; long enough for an election
	closeRetry     = 20 * time.Millisecond
	closeRetryMax  = 500 * time.Millisecond
)

// closeUntil retries closing the session until it succeeds or ctx is done. It returns the
// number of attempts and the last error.
func closeUntil(ctx context.Context, s Session) (tries int, err error) {
	closer, err := closerOf(s)
	if err != nil {
		return 0, err
	}
	for wait := closeRetry; ; wait = min(2*wait, closeRetryMax) {
		if ctx.Err() != nil {
			return tries, cmp.Or(err, ctx.Err())
		}
		tries++
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		err = closer(attempt, s)
		cancel()
		if err == nil {
			return tries, nil
		}
		_ = syncutil.Sleep(ctx, wait/2+rand.N(wait)) // the next iteration checks ctx
	}
}
