package execcmd

import (
	"context"
	"fmt"

	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// releaseStalled releases the lease of a stalled command, which has exited, as failed. It returns
// the error with which exec ends.
func (e *execution) releaseStalled(ctx context.Context, s *client.Session, lease *client.Lease, cause error) error {
	body := wire.ReleaseRequest{Key: lease.Key(), Token: lease.Token(), SessionID: s.ID(), Failure: cause.Error()}
	_ = e.post(ctx, "/v1/leases/release", body) // closing the session releases it too
	return cli.WithExitCode(cli.ExitLeaseLost, fmt.Errorf("stopped the command of %q: %w; it must touch $MIW_HEARTBEAT_FILE within --stall-timeout", lease.Key(), cause))
}

// stuckReporter returns a function that marks the lease as stuck in the cluster.
func (e *execution) stuckReporter(s *client.Session, lease *client.Lease) func(context.Context, string) error {
	return func(ctx context.Context, detail string) error {
		return e.post(ctx, "/v1/leases/stuck", wire.StuckRequest{Key: lease.Key(), Token: lease.Token(), SessionID: s.ID(), Detail: detail})
	}
}

func (e *execution) post(ctx context.Context, path string, body any) error {
	ctx, cancel := context.WithTimeout(ctx, e.a.Timeout)
	defer cancel()
	_, err := e.client.Do(ctx, admin.Request{Method: "POST", Path: path, Body: body}, nil)
	return err
}
