package api

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/userfile"
)

// ClientConfig configures a Client.
type ClientConfig struct {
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
	addr  string
	base  string
	token string
	http  *http.Client
}

// NewClient returns a client. It does not connect until the first request.
func NewClient(cfg ClientConfig) (*Client, error) {
	transport := &http.Transport{MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Minute, Proxy: nil}
	c := &Client{addr: strings.TrimPrefix(cfg.Addr, "unix://"), token: cfg.Token, http: &http.Client{Transport: transport}}
	scheme, _, isURL := strings.Cut(cfg.Addr, "://")
	switch {
	case c.addr == "":
		return nil, errors.New("address is empty: give a unix socket's path or an http(s) URL")
	case !isURL || scheme == "unix":
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) { return dialUnix(ctx, c.addr) }
		c.base = "http://miwnode"
		return c, nil
	case scheme != "http" && scheme != "https":
		return nil, fmt.Errorf("address %q: it must be a unix socket's path, unix://PATH or an http(s) URL", cfg.Addr)
	}
	u, err := url.Parse(cfg.Addr)
	if err != nil || u.Host == "" || u.RawQuery != "" || u.User != nil {
		return nil, fmt.Errorf("address %q: a URL must have a host, and no query or user", cfg.Addr)
	}
	c.base = strings.TrimRight(cfg.Addr, "/")
	if cfg.TLSCA != "" {
		pem, err := userfile.Read(cfg.TLSCA)
		if err != nil {
			return nil, fmt.Errorf("TLS CA: %w", err)
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("TLS CA: %s holds no PEM certificate", cfg.TLSCA)
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
	}
	return c, nil
}

// Addr returns the address of the node: a URL, or the path of a socket without unix://.
func (c *Client) Addr() string { return c.addr }

// Token returns the client's bearer token.
func (c *Client) Token() string { return c.token }

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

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

	lastEventID string
}

// Do sends a request, decodes the response into out unless out is nil, and returns the raw
// response body. An error response is returned as an *fsm.Error whose Detail is raw JSON. If
// the node cannot be reached, the error is an *UnreachableError. Do never retries.
func (c *Client) Do(ctx context.Context, req Request, out any) ([]byte, error) {
	resp, err := c.send(ctx, req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, &UnreachableError{Addr: c.addr, Sent: true, Err: err}
	}
	if resp.StatusCode >= 300 {
		return raw, errorFromResponse(resp, raw)
	}
	if out != nil && len(raw) > 0 {
		if err := json.Unmarshal(raw, out); err != nil {
			return raw, fmt.Errorf("%s %s: the server at %s is not a miwnode: %w", req.Method, req.Path, c.addr, err)
		}
	}
	return raw, nil
}

func (c *Client) send(ctx context.Context, req Request) (*http.Response, error) {
	body, raw := req.Body.(io.Reader)
	if req.Body != nil && !raw {
		b, err := json.Marshal(req.Body)
		if err != nil {
			return nil, fmt.Errorf("encode %s %s: %w", req.Method, req.Path, err)
		}
		body = bytes.NewReader(b)
	}
	target := c.base + req.Path
	if len(req.Query) > 0 {
		target += "?" + req.Query.Encode()
	}
	var sent atomic.Bool
	trace := &httptrace.ClientTrace{WroteHeaders: func() { sent.Store(true) }}
	r, err := http.NewRequestWithContext(httptrace.WithClientTrace(ctx, trace), req.Method, target, body)
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", req.Method, req.Path, err)
	}
	switch {
	case raw:
		r.Header.Set("Content-Type", "application/octet-stream")
	case body != nil:
		r.Header.Set("Content-Type", "application/json")
	}
	if req.IfMatch != 0 {
		r.Header.Set("If-Match", strconv.Quote(strconv.FormatUint(req.IfMatch, 10)))
	}
	if c.token != "" {
		r.Header.Set("Authorization", "Bearer "+c.token)
	}
	if req.IdempotencyKey != "" {
		r.Header.Set("Idempotency-Key", req.IdempotencyKey)
	}
	if req.lastEventID != "" {
		r.Header.Set("Last-Event-ID", req.lastEventID)
	}
	resp, err := c.http.Do(r)
	if err != nil {
		if inner := (*url.Error)(nil); errors.As(err, &inner) {
			err = inner.Err // UnreachableError already names the address
		}
		return nil, &UnreachableError{Addr: c.addr, Sent: sent.Load(), Err: err}
	}
	return resp, nil
}

func errorFromResponse(resp *http.Response, raw []byte) error {
	var body struct {
		Error struct {
			Code    string          `json:"code"`
			Message string          `json:"message"`
			Detail  json.RawMessage `json:"detail"`
		} `json:"error"`
	}
	if err := json.Unmarshal(raw, &body); err == nil {
		for code := fsm.CodeInvalidArgument; code <= fsm.CodeInternal; code++ {
			if code.String() == body.Error.Code {
				e := &fsm.Error{Code: code, Message: body.Error.Message}
				if len(body.Error.Detail) > 0 {
					e.Detail = body.Error.Detail
				}
				return e
			}
		}
	}
	return fmt.Errorf("response %s has no known error code: %.200s", resp.Status, strings.TrimSpace(string(raw)))
}

// PathEscape escapes an ID for use as a path segment.
func PathEscape(id string) string { return url.PathEscape(id) }
