package guard

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/internal/config/credential"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// methodCloseCrashed is the number of the RPC in the node's method table. It is part of the
// wire protocol and never changes.
const methodCloseCrashed transport.Method = 9

// hedgeDelay is how long closeRPC waits for a peer before it also calls the next one.
const hedgeDelay = 150 * time.Millisecond

// closeRPC calls the peers in random order, under the dead node's identity, to close its
// session. It calls the next peer as soon as one fails or does not respond within hedgeDelay,
// and returns at the first success.
func closeRPC(ctx context.Context, s Session) error {
	r := s.RPC
	if len(r.Peers) == 0 {
		return errors.New("no peer is known")
	}
	cfg := transport.Config{GossipKey: r.GossipKey, SameUser: r.SameUser, Identity: func() transport.Identity {
		return transport.Identity{ClusterID: r.ClusterID, NodeID: r.NodeID, Boot: r.Boot, Nonce: r.Nonce, Addr: r.Addr}
	}}
	if err := r.authenticate(&cfg); err != nil {
		return err
	}
	t, err := transport.NewClient(cfg)
	if err != nil {
		return fmt.Errorf("open client: %w", err)
	}
	defer t.Close()
	body, err := proto.Marshal(&nodepb.CloseCrashedRequest{SessionId: s.ID, NodeId: r.NodeID, Boot: r.Boot})
	if err != nil {
		return err
	}
	return hedge(ctx, r.Peers, hedgeDelay, func(ctx context.Context, p Peer) error {
		answer, _, err := t.Call(ctx, p.Addr, p.NodeID, methodCloseCrashed, body)
		if err != nil {
			return fmt.Errorf("peer %s at %s: %w", p.NodeID, p.Addr, err)
		}
		// Closed is false if the session had already ended, which is a success too.
		return proto.Unmarshal(answer, new(nodepb.CloseCrashedReply))
	})
}

// authenticate puts the node's secret or certificate into cfg.
func (r *RPC) authenticate(cfg *transport.Config) (err error) {
	switch {
	case r.Secret != "":
		cfg.Secret, err = transport.ParseSecret(r.Secret)
	case len(r.PEM) == 3:
		var c *credential.Certificate
		if c, err = credential.ParseCertificate(r.PEM, [3]string{r.CAFile, r.CertFile, r.KeyFile}, r.SharedName); err == nil {
			cfg.TLS = (*transport.TLS)(credential.Fixed(c))
		}
	case r.CAFile != "" || r.CertFile != "" || r.KeyFile != "":
		cfg.TLS, err = transport.LoadSharedTLS(r.CAFile, r.CertFile, r.KeyFile, r.SharedName)
	}
	if err != nil {
		return fmt.Errorf("load TLS material: %w", err)
	}
	return nil
}

// hedge calls ask for one peer after another, waiting at most delay between calls, until one
// call succeeds or all have failed. No call is in flight when it returns.
func hedge(ctx context.Context, peers []Peer, delay time.Duration, ask func(context.Context, Peer) error) error {
	ctx, cancel := context.WithCancel(ctx)
	answers := make(chan error, len(peers))
	running := 0
	defer func() {
		cancel()
		for range running {
			<-answers
		}
	}()
	order := rand.Perm(len(peers))
	timer := time.NewTimer(delay)
	defer timer.Stop()
	var errs []error
	for {
		if len(order) > 0 {
			p := peers[order[0]]
			order = order[1:]
			running++
			go func() { answers <- ask(ctx, p) }()
			timer.Reset(delay)
		}
		if running == 0 {
			return errors.Join(errs...)
		}
		next := timer.C
		if len(order) == 0 {
			next = nil
		}
		select {
		case err := <-answers:
			running--
			if err == nil {
				return nil
			}
			errs = append(errs, err)
		case <-next:
		}
	}
}
