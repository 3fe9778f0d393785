package api

import (
	"context"
	"crypto/sha256"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

// maxIdempotencyKey bounds the Idempotency-Key header.
const maxIdempotencyKey = 256

// propose commits op and returns its result, or its refusal as an error. It continues if the
// client disconnects, because the handler must learn the outcome to undo what the client can
// no longer use.
func (c *call) propose(op fsm.Op) (*fsm.Result, error) {
	opts, err := c.idempotency()
	if err != nil {
		return nil, err
	}
	ctx, cancel := c.detachedContext()
	defer cancel()
	return c.commit(ctx, op, opts...)
}

// detachedContext returns a context that has the request's deadline but is not cancelled when
// the client disconnects.
func (c *call) detachedContext() (context.Context, context.CancelFunc) {
	ctx := context.WithoutCancel(c.r.Context())
	if deadline, ok := c.r.Context().Deadline(); ok && (c.deadline.IsZero() || deadline.Before(c.deadline)) {
		return context.WithDeadline(ctx, deadline) // set by the server that mounts the handler
	}
	if c.deadline.IsZero() {
		return ctx, func() {}
	}
	return context.WithDeadline(ctx, c.deadline)
}

// commit is like propose, with the given context and options.
func (c *call) commit(ctx context.Context, op fsm.Op, opts ...node.ProposeOption) (*fsm.Result, error) {
	return c.h.propose(ctx, op, c.withRole(opts)...)
}

// withRole adds the option that charges a command to the caller's role.
func (c *call) withRole(opts []node.ProposeOption) []node.ProposeOption {
	if c.role == roleAdmin {
		return opts
	}
	return append(opts, node.WithClientRole())
}

func (h *handler) propose(ctx context.Context, op fsm.Op, opts ...node.ProposeOption) (*fsm.Result, error) {
	res, err := h.node.Propose(ctx, op, opts...)
	if err != nil {
		return nil, err
	}
	if err := fsm.ResultErr(res); err != nil {
		return nil, err
	}
	return res, nil
}

// idempotency converts the Idempotency-Key header to the command's request ID. The fingerprint
// of the request covers its method, path, body, If-Match header and parameter key, byte for byte.
func (c *call) idempotency() ([]node.ProposeOption, error) {
	values := c.r.Header.Values("Idempotency-Key")
	if len(values) == 0 {
		return nil, nil
	}
	key := values[0]
	if len(values) > 1 || key == "" || len(key) > maxIdempotencyKey || !utf8.ValidString(key) {
		return nil, invalid("Idempotency-Key must be given once and have 1 to %d bytes of UTF-8", maxIdempotencyKey)
	}
	fingerprint := sha256.New()
	for _, part := range [][]byte{[]byte(c.r.Method), []byte(c.r.URL.Path), c.body} {
		fingerprint.Write(part)
		fingerprint.Write([]byte{0})
	}
	fingerprint.Write([]byte(strings.Join(c.r.Header.Values("If-Match"), ","))) // adds nothing if the header is absent
	if key, given := c.query["key"]; given {
		fingerprint.Write([]byte("\x00" + key))
	}
	return []node.ProposeOption{node.WithIdempotency(c.scopedKey(key), fingerprint.Sum(nil))}, nil
}

// withdrawTimeout bounds the withdrawal of an abandoned acquire.
const withdrawTimeout = 10 * time.Second
