package worker

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/codestore"
	"github.com/miwnode/miwnode/internal/artifact"
)

// WithCode gives Reload the new code itself, like Spec.Code. Other requests ignore it.
func WithCode(code []byte) Option { return func(r *request) { r.code = code } }

// checkCode validates code, which is nil if the request has none.
func checkCode(runtime, source string, code []byte) error {
	switch {
	case code == nil:
	case runtime == RuntimeFunc:
		return errors.New("a function worker takes no code: its source is the name of a function")
	case source != "":
		return errors.New("both the code and a source are set: set only one")
	case len(code) == 0 || len(code) > artifact.MaxSize:
		return fmt.Errorf("the code has %d bytes: it must have 1 to %d", len(code), artifact.MaxSize)
	}
	return nil
}

// store returns the store that the Client's node serves, or nil.
func (c *Client) store() *artifact.Store {
	if c.node == nil {
		return nil
	}
	return c.node.ArtifactStore()
}

// storeCode stores r.code, or the file that s names, on a majority of the voters, and returns the
// source to record. The load reports a missing file or a wrong digest.
func (c *Client) storeCode(ctx context.Context, runtime string, s Source, r request) (_ Source, err error) {
	store := c.store()
	var digest artifact.Digest
	switch {
	case r.code != nil && store == nil:
		return s, fsm.Errorf(fsm.CodeWrongState, "this node stores no code: call its ServeArtifacts, or use a miwnode.App")
	case r.code != nil:
		if digest, _, err = store.Put(bytes.NewReader(r.code), artifact.MaxSize); err != nil {
			return s, codestore.Failure(err)
		}
		s.Text = artifact.Scheme + digest.String()
	case store == nil, c.customFetcher, !codestore.IsPath(runtime, s.Text), r.via != nil && s.SHA256 != "": // see Via
		return s, nil
	default:
		if digest, _, err = codestore.Import(store, s.Text); errors.Is(err, artifact.ErrNotFound) {
			return s, nil
		} else if err != nil {
			return s, err
		}
	}
	s.SHA256 = cmp.Or(s.SHA256, digest.String())
	return s, c.node.SpreadArtifact(ctx, digest)
}

// storeNewCode is storeCode for a worker that exists.
func (c *Client) storeNewCode(ctx context.Context, id string, s Source, r request) (Source, error) {
	if r.code == nil && (c.store() == nil || s.Text == "" || r.via != nil && s.SHA256 != "") {
		return s, nil
	}
	w, err := c.Get(id)
	if c.node != nil && err != nil { // the replica may lag
		if err = c.node.Barrier(ctx); err == nil {
			w, err = c.Get(id)
		}
	}
	switch {
	case r.code == nil && errors.Is(err, fsm.ErrNotFound):
		return s, nil // the state machine responds, because the request may be a repeated one
	case err != nil:
		return s, err
	}
	if err := checkCode(w.Runtime, s.Text, r.code); err != nil {
		return s, fsm.Errorf(fsm.CodeInvalidArgument, "%v", err)
	}
	return c.storeCode(ctx, w.Runtime, s, r)
}
