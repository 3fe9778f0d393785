package artifact

import "errors"

var (
	// ErrNotFound means that no queried source has the artifact.
	ErrNotFound = errors.New("artifact not found")
	// ErrMismatch means that the content does not have the expected digest.
	ErrMismatch = errors.New("digest mismatch")
	// ErrTooLarge means that the content exceeds its size limit.
	ErrTooLarge = errors.New("artifact too large")
	// ErrRefused means that a source is not allowed, such as a URL that is not https, an
	// address that is not on the public internet, or a path that is not a regular file.
	ErrRefused = errors.New("source refused")
)
