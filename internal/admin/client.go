// Package admin is the client with which the command line operates a node. Package client builds
// sessions, leases and groups on the same requests.
package admin

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
)

// Config configures a Client.
type Config struct {
	// Addr is the path of a unix socket, with or without the prefix unix://, or an
	// http:// or https:// URL.
	Addr string
	// Token, if set, is sent as a bearer token with every request.
	Token string
	// TLSCA is a PEM file with the CA that signed an https node's certificate. If it is empty,
	// the system's roots are used.
	TLSCA string
}

// Client calls a node's API. It is safe for concurrent use.
type Client struct {
	node  *apiclient.Client
	token string
}

// NewClient returns a client. It does not connect until the first request.
func NewClient(cfg Config) (*Client, error) {
	node, err := apiclient.New(cfg.Addr, cfg.TLSCA)
	if err != nil {
		return nil, err
	}
	return &Client{node: node, token: cfg.Token}, nil
}

// Addr returns the address of the node: a URL, or the path of a socket without unix://.
func (c *Client) Addr() string { return c.node.Addr }

// Token returns the client's bearer token.
func (c *Client) Token() string { return c.token }

// Close closes idle connections.
func (c *Client) Close() { c.node.HTTP.CloseIdleConnections() }

// Request is an API request.
type Request struct {
	Method, Path string
	Query        url.Values
	// Body is encoded as JSON, except that an io.Reader is sent as is. Nil sends no body.
	Body any
	// IfMatch, if not 0, is the etag that the record must have.
	IfMatch uint64
	// IdempotencyKey, if set, makes a write safe to retry.
	IdempotencyKey string
	// Node, if set, is the ID of the only node that may carry out a leave or a rejoin.
	Node string

	lastEventID, cluster string
}

// Do sends a request, decodes the response into out unless out is nil, and returns the raw
// response body. An error response is returned as an *fsm.Error whose Detail is raw JSON. If
// the node cannot be reached, the error is an *apiclient.UnreachableError. Do never retries.
func (c *Client) Do(ctx context.Context, req Request, out any) ([]byte, error) {
	raw, err := c.node.Do(ctx, c.authorized(req), out)
	if e, ok := err.(*apiclient.Error); ok {
		err = errdetail.FromResponse(e)
	}
	return raw, err
}

func (c *Client) send(ctx context.Context, req Request) (*http.Response, error) {
	return c.node.Send(ctx, c.authorized(req))
}

func (c *Client) authorized(req Request) apiclient.Request {
	return apiclient.Request{
		Method: req.Method, Path: req.Path, Query: req.Query, Body: req.Body,
		Token: c.token, IfMatch: req.IfMatch, IdempotencyKey: req.IdempotencyKey, LastEventID: req.lastEventID, Cluster: req.cluster, Node: req.Node,
	}
}

// checkStream returns an error unless resp begins a successful response of the given media type.
func (c *Client) checkStream(resp *http.Response, mediaType string) error {
	if resp.StatusCode == http.StatusOK {
		if resp.ContentLength == 0 {
			return &apiclient.UnreachableError{Addr: c.Addr(), Sent: true, Err: io.ErrUnexpectedEOF}
		}
		if got := resp.Header.Get("Content-Type"); !strings.HasPrefix(got, mediaType) {
			return fmt.Errorf("the server at %s is not a miwnode: its response has the type %q instead of %s", c.Addr(), got, mediaType)
		}
		return nil
	}
	raw, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<20)) // the status is enough
	e := apiclient.ErrorOf(resp, raw)
	if e.Code == "" && e.Transient() {
		return &apiclient.UnreachableError{Addr: c.Addr(), Sent: true, Err: e}
	}
	return errdetail.FromResponse(e)
}
