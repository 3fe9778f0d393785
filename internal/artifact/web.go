package artifact

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"syscall"
	"time"
)

const (
	maxRedirects = 5
	maxURL       = 2048 // bytes

	// DefaultStallTimeout is the default for WebConfig.StallTimeout.
	DefaultStallTimeout = 30 * time.Second
	dialTimeout         = 10 * time.Second
)

// WebConfig configures a Web.
type WebConfig struct {
	// AllowPrivate permits loopback, private, link-local and other addresses that are not on
	// the public internet.
	AllowPrivate bool
	// StallTimeout aborts a transfer when the server has sent nothing for this long. The
	// default is DefaultStallTimeout.
	StallTimeout time.Duration
	// RootCAs are the CAs used to verify servers. If nil, the system's are used.
	RootCAs *x509.CertPool

	_ struct{}
}

// Web fetches artifacts from https URLs.
type Web struct {
	stall  time.Duration
	client *http.Client
	refuse func(netip.Addr) error
}

// NewWeb returns a Web. It does not keep connections open between calls.
func NewWeb(cfg WebConfig) *Web {
	w := &Web{stall: cfg.StallTimeout, refuse: checkPublic}
	if w.stall <= 0 {
		w.stall = DefaultStallTimeout
	}
	if cfg.AllowPrivate {
		w.refuse = func(netip.Addr) error { return nil }
	}
	dialer := net.Dialer{Timeout: dialTimeout, Control: w.control}
	w.client = &http.Client{
		CheckRedirect: checkRedirect,
		Transport: &http.Transport{
			Proxy:                  nil, // a proxy would bypass the address check
			DialContext:            dialer.DialContext,
			TLSClientConfig:        &tls.Config{RootCAs: cfg.RootCAs, MinVersion: tls.VersionTLS12},
			TLSHandshakeTimeout:    dialTimeout,
			ResponseHeaderTimeout:  w.stall,
			MaxResponseHeaderBytes: 64 << 10,
			DisableCompression:     true, // the digest covers the bytes as sent
			DisableKeepAlives:      true,
		},
	}
	return w
}

// control checks each address just before it is dialed, after name resolution.
func (w *Web) control(_, address string, _ syscall.RawConn) error {
	ap, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("%w: %q is not an IP address", ErrRefused, address)
	}
	return w.refuse(ap.Addr())
}

func checkRedirect(q *http.Request, via []*http.Request) error {
	if len(via) > maxRedirects {
		return fmt.Errorf("%w: more than %d redirects", ErrRefused, maxRedirects)
	}
	q.Header.Del("Referer") // it would leak the query of the previous URL
	_, err := CheckURL(q.URL.String())
	return err
}

// IsURL reports whether source is a URL rather than a path or a digest.
func IsURL(source string) bool {
	scheme, _, found := strings.Cut(source, "://")
	return found && !strings.ContainsAny(scheme, "/.")
}

// CheckURL parses source and returns ErrRefused unless it is an acceptable https URL. The
// address of the host is checked later, when it is dialed.
func CheckURL(source string) (*url.URL, error) {
	u, err := url.Parse(source)
	switch {
	case len(source) > maxURL:
		return nil, fmt.Errorf("%w: the URL has %d bytes, at most %d are allowed", ErrRefused, len(source), maxURL)
	case err != nil:
		return nil, fmt.Errorf("%w: %q is not a valid URL", ErrRefused, source)
	case u.Scheme != "https":
		return nil, fmt.Errorf("%w: %q is not an https URL", ErrRefused, source)
	case u.Hostname() == "":
		return nil, fmt.Errorf("%w: %q has no host", ErrRefused, source)
	case u.User != nil:
		return nil, fmt.Errorf("%w: the URL contains a user name or password, which would be stored where every client can read it", ErrRefused)
	}
	return u, nil
}

// Fetch downloads the artifact d, of at most limit bytes, from an https URL into the store,
// unless it is already stored.
func (w *Web) Fetch(ctx context.Context, s *Store, source string, d Digest, limit int64) error {
	u, err := CheckURL(source)
	if err != nil {
		return err
	}
	return s.download(ctx, d, source, limit, func(ctx context.Context, p *Part) error {
		if err := w.get(ctx, u, p, limit); err != nil {
			return fmt.Errorf("fetch %s: %w", redactURL(u), err)
		}
		return nil
	})
}

// redactURL returns u without its query, which may hold secrets that must not be logged.
func redactURL(u *url.URL) string {
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
}

func (w *Web) get(ctx context.Context, u *url.URL, p *Part, limit int64) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return err
	}
	resp, err := w.client.Do(q)
	if err != nil {
		// The message of a url.Error contains the whole URL.
		if e, ok := errors.AsType[*url.Error](err); ok {
			err = e.Err
		}
		return causeOf(ctx, err)
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusNotFound, resp.StatusCode == http.StatusGone:
		return fmt.Errorf("%w: the server responded with %s", ErrNotFound, resp.Status)
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("the server responded with %s", resp.Status)
	case resp.ContentLength > limit:
		return tooLarge("the content", limit)
	}
	watch := time.AfterFunc(w.stall, func() { cancel(fmt.Errorf("the server sent nothing for %v", w.stall)) })
	defer watch.Stop()
	_, err = io.Copy(p, &progressReader{resp.Body, func() { watch.Reset(w.stall) }})
	return causeOf(ctx, err) // a body that was cut off by ctx can look complete
}

// causeOf returns the cause of ctx if ctx is done, and otherwise err.
func causeOf(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// progressReader calls onRead after every read that returns data.
type progressReader struct {
	r      io.Reader
	onRead func()
}

func (r *progressReader) Read(b []byte) (int, error) {
	n, err := r.r.Read(b)
	if n > 0 {
		r.onRead()
	}
	return n, err
}
