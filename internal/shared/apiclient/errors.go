package apiclient

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Error is an error response.
type Error struct {
	Status int // the HTTP status
	// Code is empty if the body is not an error of the API, as in the response of a proxy.
	Code    string
	Message string
	Detail  json.RawMessage

	text       string // status line and start of the body
	retryAfter time.Duration
}

// ErrorOf returns the error of a response with the body raw.
func ErrorOf(resp *http.Response, raw []byte) *Error {
	var body struct{ Error Error }
	if json.Unmarshal(raw, &body) != nil {
		body.Error = Error{}
	}
	e := &body.Error
	e.Status, e.text = resp.StatusCode, fmt.Sprintf("response %s has no known error code: %.200s", resp.Status, strings.TrimSpace(string(raw)))
	if seconds, err := strconv.ParseUint(resp.Header.Get("Retry-After"), 10, 32); err == nil {
		e.retryAfter = time.Duration(seconds) * time.Second
	}
	switch {
	case e.Code != "":
	case e.Status < http.StatusBadRequest && resp.Header.Get("Location") != "":
		e.text = fmt.Sprintf("response %s redirects to %.200q, which is not safe to follow: use the API's own address", resp.Status, resp.Header.Get("Location"))
	case e.Status == http.StatusRequestEntityTooLarge:
		e.text = "a proxy responded with " + resp.Status + ": raise its limit on request bodies (client_max_body_size in nginx), or use a node's own address"
	case e.Status == http.StatusNotFound && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html"):
		e.text = "response " + resp.Status + " is a web page: check the address and its path prefix"
	case e.Transient() && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html"):
		e.text = "a proxy responded with " + resp.Status
	}
	return e
}

// Transient reports whether the error, of a node or of a proxy, may clear without intervention.
func (e *Error) Transient() bool {
	switch e.Status {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return e.Code == "" && (e.Status == http.StatusRequestTimeout || e.Status >= http.StatusInternalServerError)
}

func (e *Error) Error() string {
	if e.Code == "" {
		return e.text
	}
	return e.Code + ": " + e.Message
}

// Unknown returns the error for a caller that does not know e.Code.
func (e *Error) Unknown() error { return errors.New(e.text) }

// UnreachableError is returned by a Client when it gets no response from its address. It wraps
// the cause.
type UnreachableError struct {
	Addr string
	// Sent reports that the request may have reached the node.
	Sent bool
	Err  error
}

func (e *UnreachableError) Error() string {
	if errors.Is(e.Err, fs.ErrPermission) {
		return fmt.Sprintf("cannot connect to %s: %v", e.Addr, e.Err)
	}
	return fmt.Sprintf("no node answers at %s: %v", e.Addr, e.Err)
}

func (e *UnreachableError) Unwrap() error { return e.Err }
