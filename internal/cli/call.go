package cli

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// maxSilence is the longest timeout of a request to a URL. A proxy cuts a request that is silent
// for long, and then avoids the node for all its clients.
const maxSilence = 24 * time.Second

// requester is the part of admin.Client that Call uses.
type requester interface {
	Addr() string
	Do(ctx context.Context, req admin.Request, out any) ([]byte, error)
}

// Call makes one API call, limited by --timeout. It takes a URL for a proxy in front of several
// nodes, and splits a long wait into several requests.
func (a *App) Call(ctx context.Context, c requester, req admin.Request, out any) ([]byte, error) {
	left := a.TimeoutWithin(ctx)
	if !IsURL(c.Addr()) {
		return a.Send(ctx, c, req, left, out)
	}
	switch {
	case req.Method == "PUT" || req.Method == "DELETE": // a proxy repeats these on the next node
		req.IdempotencyKey = rand.Text()
	case req.Method == "GET" && a.changes && !req.Query.Has("consistency") && readsState(req):
		req.Query = withParameter(req.Query, "consistency", "linearizable") // the node may lag behind the last one
	}
	var uncertain error
	for end := time.Now().Add(left); ; left = time.Until(end) {
		timeout, began := left, time.Now()
		if !copiesCode(req) {
			timeout = min(left, maxSilence)
		}
		raw, err := a.Send(ctx, c, req, timeout, out)
		if fsm.CodeOf(err) == fsm.CodeUncertain {
			uncertain = err
		}
		if time.Since(began) > maxSilence-time.Second && time.Until(end) > time.Second && mayContinue(req, err) {
			continue
		}
		if err != nil && uncertain != nil { // a refusal says nothing about an earlier request
			err = uncertain
		}
		return raw, err
	}
}

// TimeoutWithin returns --timeout, or less if the node needs that to report the cause of a failure
// before ctx expires.
func (a *App) TimeoutWithin(ctx context.Context) time.Duration {
	if end, ok := ctx.Deadline(); ok {
		return max(100*time.Millisecond, min(a.Timeout, time.Until(end)-300*time.Millisecond))
	}
	return a.Timeout
}

// Send sends one request. The timeout is passed to the node, which gets one more second to
// respond with an error.
func (a *App) Send(ctx context.Context, c requester, req admin.Request, timeout time.Duration, out any) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout+time.Second)
	defer cancel()
	req.Query = withParameter(req.Query, "timeout", timeout.String())
	raw, err := c.Do(ctx, req, out)
	if lost, ok := errors.AsType[*apiclient.UnreachableError](err); ok && lost.Sent && a.changes && req.Method != "GET" {
		err = fmt.Errorf("%w; the request may have taken effect", err)
	}
	return raw, err
}

// mayContinue reports whether a request that ran out of time with err is safe to send again.
func mayContinue(req admin.Request, err error) bool {
	code := fsm.CodeOf(err)
	return code == fsm.CodeNoQuorum || code == fsm.CodeNotReady || code == fsm.CodeUncertain && req.Path == "/v1/leave"
}

// readsState reports whether a GET is for the cluster's state, and not for that of one node.
func readsState(req admin.Request) bool {
	return strings.HasPrefix(req.Path, "/v1/") && req.Path != "/v1/status"
}

// copiesCode reports whether the node may copy a worker's code before it responds. Another
// request would begin the copy again.
func copiesCode(req admin.Request) bool {
	return req.Method == "POST" && (req.Path == "/v1/workers" || strings.HasSuffix(req.Path, "/reload"))
}

func withParameter(query url.Values, name, value string) url.Values {
	all := url.Values{}
	maps.Copy(all, query)
	all.Set(name, value)
	return all
}

// IsURL reports whether addr has a scheme.
func IsURL(addr string) bool { return strings.Contains(addr, "://") }
