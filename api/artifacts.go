package api

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/codestore"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/shared/workercode"
	"github.com/miwnode/miwnode/internal/wire"
)

const (
	// maxUploads is the limit on concurrent uploads.
	maxUploads = 4
	// uploadTimeout is the default timeout of an upload.
	uploadTimeout = 5 * time.Minute
)

// WithArtifacts sets the store for worker code that is uploaded or read from a path on this
// node. The node must serve the same store to its peers (ServeArtifacts). Without this option,
// uploads are refused.
func WithArtifacts(s *artifact.Store) Option {
	return func(h *handler) { h.artifacts = s }
}

// putArtifact streams the body into the store and replicates it to a majority of the voters.
func (c *call) putArtifact() (any, int, error) {
	store := c.h.artifacts
	if store == nil {
		return nil, 0, fsm.Errorf(fsm.CodeWrongState, "this node runs no workers and stores no artifacts; use a node that does")
	}
	if c.r.ContentLength > artifact.MaxUpload {
		return nil, 0, invalid("the body has %d bytes, more than the limit of %d", c.r.ContentLength, artifact.MaxUpload)
	}
	select {
	case c.h.uploads <- struct{}{}:
		defer func() { <-c.h.uploads }()
	case <-c.context().Done():
		return nil, 0, fsm.Errorf(fsm.CodeOverloaded, "%d artifacts are being uploaded to this node; try again", maxUploads)
	}
	// MaxBytesReader makes the server delay its close, so a client that is still sending can read the response.
	body := bufio.NewReader(http.MaxBytesReader(c.w, io.NopCloser(c.paced()), artifact.MaxUpload))
	if _, err := body.Peek(1); errors.Is(err, io.EOF) {
		return nil, 0, invalid("the body is empty: it must be the code of a worker")
	}
	digest, size, err := store.PutIf(body, artifact.MaxUpload, c.admitUpload)
	if refusal, ok := errors.AsType[*fsm.Error](err); ok {
		return nil, 0, refusal
	}
	switch _, tooLarge := errors.AsType[*http.MaxBytesError](err); {
	case tooLarge:
		return nil, 0, invalid("the body exceeds the limit of %d bytes", artifact.MaxUpload)
	case errors.Is(err, errBody):
		return nil, 0, invalid("%v", err)
	case err != nil:
		return nil, 0, codestore.Failure(err)
	}
	c.w.Header().Del("Connection")
	// The upload may have used up the request's timeout.
	ctx, cancel := context.WithTimeout(c.r.Context(), c.timeoutOr(c.replicationTimeout(size)))
	defer cancel()
	if err := c.node.SpreadArtifact(ctx, digest); err != nil {
		return nil, 0, err
	}
	return wire.Artifact{Revision: c.node.View().Revision(), SHA256: digest.String(), Size: size}, http.StatusOK, nil
}

// replicationTimeout is the default timeout of a request that copies size bytes to the voters.
// It is not extended on a node that is not ready, which would only delay the error.
func (c *call) replicationTimeout(size int64) time.Duration {
	if c.node.ReadyErr() != nil {
		return defaultTimeout
	}
	return defaultTimeout + workercode.CopyTime(size)
}

// errBody marks read errors that the client caused.
var errBody = errors.New("the body could not be read")

// paced returns the request body with a read deadline, so that a stalled client times out.
func (c *call) paced() io.Reader {
	return &pacedBody{body: c.r.Body, rc: http.NewResponseController(c.w), until: time.Now().Add(c.timeoutOr(uploadTimeout))}
}

type pacedBody struct {
	body  io.Reader
	rc    *http.ResponseController
	until time.Time
}

func (b *pacedBody) Read(p []byte) (int, error) {
	deadline := time.Now().Add(bodyTimeout)
	if deadline.After(b.until) {
		deadline = b.until
	}
	_ = b.rc.SetReadDeadline(deadline) // not every ResponseWriter supports deadlines
	n, err := b.body.Read(p)
	if errors.Is(err, io.EOF) {
		_ = b.rc.SetReadDeadline(time.Time{})
		return n, err
	}
	if err != nil {
		return n, fmt.Errorf("%w: %w", errBody, err)
	}
	return n, nil
}

// importSource makes a source that is a path on this node available to other nodes: it imports
// the file, replicates it to a majority and fills in a missing digest. A wrong digest or
// unusable code is reported later, by the load. So is a file that does not exist, in which
// case missing is true.
func (c *call) importSource(runtime string, s worker.Source) (taken worker.Source, missing bool, err error) {
	switch {
	case c.h.artifacts == nil:
		return s, false, nil
	case !codestore.IsPath(runtime, s.Text):
		return s, false, codestore.CheckURL(runtime, s.Text, s.SHA256)
	}
	if s.Text, err = userpath.Abs(s.Text); err != nil {
		return s, false, fsm.Errorf(fsm.CodeInternal, "source: %v", err)
	}
	digest, size, err := codestore.Import(c.h.artifacts, s.Text)
	switch {
	case errors.Is(err, artifact.ErrNotFound):
		// For other runtimes, only the catalog knows whether the source must be a file.
		return s, runtime == worker.RuntimeExec || runtime == worker.RuntimeWasm, nil
	case err != nil:
		return s, false, err
	}
	if s.SHA256 == "" {
		s.SHA256 = digest.String()
	}
	if c.timeout == 0 { // the new deadline also covers the write that follows
		c.setDeadline(time.Now().Add(c.replicationTimeout(size)))
	}
	return s, false, c.node.SpreadArtifact(c.context(), digest)
}
