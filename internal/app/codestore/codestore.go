// Package codestore imports the code of workers into a node's store, with the same rules and errors
// for the HTTP API and for Go callers.
package codestore

import (
	"errors"
	"io/fs"
	"strings"
	"syscall"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
)

// IsPath reports whether source may name a local file.
func IsPath(runtime, source string) bool {
	return runtime != fsm.RuntimeFunc && source != "" && !strings.HasPrefix(source, artifact.Scheme) && !artifact.IsURL(source)
}

// CheckURL refuses a source that is a URL which no node would fetch.
func CheckURL(runtime, source, sha256 string) error {
	if runtime == fsm.RuntimeFunc || !artifact.IsURL(source) {
		return nil
	}
	if _, err := artifact.CheckURL(source); err != nil {
		return fsm.Errorf(fsm.CodeInvalidArgument, "source: %v", err)
	}
	if sha256 == "" {
		return fsm.Errorf(fsm.CodeInvalidArgument, "sha256 is missing: it is required for code from a URL")
	}
	return nil
}

// Import copies a file into s. The error matches artifact.ErrNotFound, or is an *fsm.Error.
func Import(s *artifact.Store, path string) (d artifact.Digest, size int64, err error) {
	d, size, err = s.Import(path)
	switch file, ok := errors.AsType[*fs.PathError](err); {
	case err == nil, errors.Is(err, artifact.ErrNotFound):
		return d, size, err
	case errors.Is(err, artifact.ErrRefused), errors.Is(err, artifact.ErrTooLarge), ok && file.Path == path:
		return d, 0, fsm.Errorf(fsm.CodeInvalidArgument, "source: %v", err)
	}
	return d, 0, Failure(err)
}

// Failure converts a failure of the store to an internal error, because the caller is not
// at fault.
func Failure(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return fsm.Errorf(fsm.CodeInternal, "the disk of this node is full, so it cannot store the code: %v; free space in its data directory, or use another node", err)
	}
	return fsm.Errorf(fsm.CodeInternal, "this node cannot store the code: %v; check its data directory, or use another node", err)
}
