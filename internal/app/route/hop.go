package route

import (
	"fmt"
	"net/http"
	"time"
)

// hopHeader marks a forwarded request. Its value is "TOKEN COUNT MILLISECONDS", and is part of the
// protocol between releases. A client that sets it can make only its own request fail.
const hopHeader = "Miw-Route"

// maxHops limits how often a request is forwarded.
const maxHops = 8

const errTooManyHops = unroutable("the request has been forwarded too often")

// hop describes how a request has reached a replica.
type hop struct {
	token uint64        // the request may be forwarded only to a grant with a higher token
	count uint          // how often it has been forwarded
	wait  time.Duration // how long it may still wait for an owner

	// unverified means that these may come from a client, so a refusal says nothing about the cluster.
	unverified bool
	// mapping is sent in the envelope, because a middleware may pass the key on in a header.
	mapping mapping
}

// next returns the hop with which the request is forwarded. Its wait is set when it is sent.
func (h hop) next(token uint64) hop {
	return hop{token: token, count: h.count + 1, unverified: h.unverified, mapping: h.mapping}
}

func (h hop) String() string {
	return fmt.Sprintf("%d %d %d", h.token, h.count, max(0, h.wait.Milliseconds()))
}

// takeHop returns req without the headers of forwarding, which a handler might copy into a request of
// its own, and the value of hopHeader. The wait is at most timeout.
func takeHop(req *http.Request, timeout time.Duration) (*http.Request, hop) {
	values := req.Header[hopHeader]
	if len(values) == 0 {
		return req, hop{wait: timeout}
	}
	req = withOwnHeader(req)
	delete(req.Header, hopHeader)
	delete(req.Header, envelopeHeader)
	h := hop{unverified: true}
	var ms uint32
	if _, err := fmt.Sscan(values[0], &h.token, &h.count, &ms); err != nil {
		return req, hop{wait: timeout}
	}
	h.wait = min(timeout, time.Duration(ms)*time.Millisecond)
	return req, h
}

// withOwnHeader returns a copy of req whose header may be changed.
func withOwnHeader(req *http.Request) *http.Request {
	req = req.WithContext(req.Context())
	req.Header = req.Header.Clone()
	return req
}
