package route

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
)

// newRequest returns the request for the other replica. It passes through the middleware there too,
// which provides the values of its context.
func (x *exchange) newRequest(ctx context.Context) (_ *http.Request, _ *envelope, err error) {
	req := x.req
	if req.Method == http.MethodConnect {
		return nil, nil, errors.New("the method is CONNECT: use App.Owner to reach the owner")
	}
	out := (&http.Request{
		Method: req.Method, URL: forwardedURL(req, x.to.url), ProtoMajor: 1, ProtoMinor: 1, Host: req.Host, Header: forwardedHeader(req),
	}).WithContext(ctx)
	if needsHTTP2(req) {
		out.ProtoMajor, out.ProtoMinor = 2, 0
	}
	e := newEnvelope(req)
	if x.upload = uploadOf(req); x.upload != nil {
		if e.Body, err = x.upload.attach(out, req, x.reportFailure); err != nil {
			return nil, nil, err
		}
		if x.upload.awaited {
			out.Header.Set("Expect", "100-continue")
		}
		mayBeDecoded := !x.upload.original && (x.upload.length < 0 || x.upload.length != req.ContentLength)
		if mayBeDecoded && x.status.Key != "" { // some middleware leaves the field, and would decode again
			out.Header.Del("Content-Encoding")
		}
	} else if repeatable(out) {
		// http.Transport repeats such a request if a reused connection fails, unless the request has a
		// body that it cannot get again.
		out.Body, out.TransferEncoding = io.NopCloser(http.NoBody), []string{"identity"}
	}
	e.saveHeader(req, out.Header)
	e.Unverified, e.Mapping, e.Uptime = x.to.hop.unverified, x.to.hop.mapping, x.status.Uptime
	out.Header.Set(hopHeader, x.to.hop.String())
	return out, e, nil
}

// forwardedURL returns the URL that req had before any http.StripPrefix, under a service URL.
func forwardedURL(req *http.Request, serviceURL string) *url.URL {
	u, err := url.ParseRequestURI(req.RequestURI)
	if err != nil {
		u = new(*req.URL)
	} else if !strings.HasPrefix(u.RawPath, "//") && !strings.Contains(u.RawPath, " ") {
		u.Opaque = u.RawPath // the transport would escape more than the client did
	}
	u.Scheme, u.Host, _ = strings.Cut(serviceURL, "://")
	return u
}

// forwardedHeader returns the header that the other replica's middleware sees.
func forwardedHeader(req *http.Request) http.Header {
	h := http.Header{"User-Agent": {""}} // in place of the transport's default
	maps.Copy(h, req.Header)
	(&httputil.ProxyRequest{In: req, Out: &http.Request{Header: h}}).SetXForwarded()
	for _, name := range []string{"X-Forwarded-Host", "X-Forwarded-Proto"} {
		if values, ok := req.Header[name]; ok {
			h[name] = values
		}
	}
	for _, name := range []string{"Connection", "Proxy-Connection", "Keep-Alive", "Upgrade", "Expect", "Content-Length", "Trailer"} {
		delete(h, name)
	}
	if req.Header["Upgrade"] != nil && strings.Contains(strings.ToLower(strings.Join(req.Header["Connection"], ",")), "upgrade") {
		h["Connection"], h["Upgrade"] = []string{"Upgrade"}, req.Header["Upgrade"]
	}
	if accepted := h["Accept-Encoding"]; accepted != nil {
		// Only this replica's middleware may compress the response. The handler may too, so a cache must
		// still see different values for different clients.
		h.Set("Accept-Encoding", fmt.Sprint("identity, x-", crc32.ChecksumIEEE([]byte(strings.Join(accepted, ",")))))
	}
	return h
}

// repeatable reports whether http.Transport considers req idempotent.
func repeatable(req *http.Request) bool {
	switch req.Method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return req.Header["Idempotency-Key"] != nil || req.Header["X-Idempotency-Key"] != nil
}
