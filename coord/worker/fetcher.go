package worker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/miwnode/miwnode/internal/artifact"
)

// Peers fetches artifacts from the other nodes of a cluster. *node.Node implements it.
type Peers interface {
	// FetchArtifact copies an artifact from any peer into a store. The error matches
	// artifact.ErrNotFound if every peer responded that it does not have the artifact.
	FetchArtifact(ctx context.Context, d artifact.Digest, into *artifact.Store) error
}

// ArtifactFetcher implements Artifacts for a node. It looks for code in the local store, then
// on the other nodes, then at the source's path or URL, and keeps the code in the store. Its
// fields must not change after first use.
type ArtifactFetcher struct {
	Store *artifact.Store
	Peers Peers         // nil means there are no peers
	Web   *artifact.Web // nil means URLs are refused

	_ struct{}
}

var _ Artifacts = (*ArtifactFetcher)(nil)

// Fetch implements Artifacts. A URL requires a digest. A path refers to a file on this node;
// other nodes fetch its content by digest.
func (a *ArtifactFetcher) Fetch(ctx context.Context, source, sha256 string) (Code, error) {
	digest, err := a.fetch(ctx, source, sha256)
	if err == nil {
		var c Code
		if c, err = a.verified(digest); err == nil {
			return c, nil
		}
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return nil, errorOf(err, typeOf(err))
}

// typeOf returns the Type constant for a fetch error.
func typeOf(err error) string {
	switch {
	case errors.Is(err, artifact.ErrNotFound):
		return TypeSourceNotFound
	case errors.Is(err, artifact.ErrMismatch):
		return TypeDigestMismatch
	case errors.Is(err, artifact.ErrTooLarge):
		return TypeTooLarge
	case errors.Is(err, artifact.ErrRefused):
		return TypeForbidden
	}
	return TypeFetchFailed
}

// fetch ensures that the code of a source is in the store, and returns its digest.
func (a *ArtifactFetcher) fetch(ctx context.Context, source, sha256 string) (digest artifact.Digest, err error) {
	text, named := strings.CutPrefix(source, artifact.Scheme)
	switch {
	case !named && sha256 == "" && artifact.IsURL(source):
		return digest, fmt.Errorf("%w: a URL needs the digest of its content: set sha256", artifact.ErrRefused)
	case !named && sha256 == "":
		digest, _, err = a.Store.Import(source)
		return digest, err
	case !named:
		text = sha256
	}
	if digest, err = artifact.ParseDigest(text); err != nil {
		return digest, fmt.Errorf("%w: %w", artifact.ErrRefused, err)
	}
	if named && sha256 != "" && sha256 != digest.String() {
		return digest, fmt.Errorf("%w: source is %s but sha256 is %s", artifact.ErrMismatch, source, sha256)
	}
	if _, err := a.verified(digest); !errors.Is(err, artifact.ErrNotFound) {
		return digest, err
	}
	err = fmt.Errorf("%w: %s is not on this node", artifact.ErrNotFound, digest)
	if a.Peers != nil {
		err = a.Peers.FetchArtifact(ctx, digest, a.Store)
	}
	if err == nil || ctx.Err() != nil || named {
		return digest, err
	}
	originErr := a.origin(ctx, source, digest)
	if originErr != nil && !errors.Is(err, artifact.ErrNotFound) {
		// Keep the error retryable: a peer that could not be reached may have the code.
		originErr = fmt.Errorf("%w; and from its source: %v", err, originErr)
	}
	return digest, originErr
}

// origin fetches code from the source's URL or path.
func (a *ArtifactFetcher) origin(ctx context.Context, source string, digest artifact.Digest) error {
	if artifact.IsURL(source) {
		if a.Web == nil {
			return fmt.Errorf("%w: this node does not fetch URLs", artifact.ErrRefused)
		}
		return a.Web.Fetch(ctx, a.Store, source, digest, artifact.MaxSize)
	}
	got, _, err := a.Store.Import(source)
	if err == nil && got != digest {
		return fmt.Errorf("%w: want %s, %s on this node has %s", artifact.ErrMismatch, digest, source, got)
	}
	return err
}

// verified returns the stored code for a digest, after verifying its content.
func (a *ArtifactFetcher) verified(digest artifact.Digest) (*storedCode, error) {
	f, err := a.Store.Open(digest)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	return &storedCode{a.Store, digest, st.Size()}, nil
}

// storedCode implements Code for an artifact in a store.
type storedCode struct {
	store  *artifact.Store
	digest artifact.Digest
	size   int64
}

func (c *storedCode) SHA256() string { return c.digest.String() }
func (c *storedCode) Size() int64    { return c.size }
func (c *storedCode) Path() string   { return c.store.Path(c.digest) }

func (c *storedCode) Open() (io.ReadCloser, error) {
	f, err := c.store.Open(c.digest)
	if err != nil {
		return nil, err
	}
	return f, nil
}
