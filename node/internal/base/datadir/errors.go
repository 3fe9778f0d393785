package datadir

import (
	"errors"
	"fmt"

	"github.com/miwnode/miwnode/internal/shared/errdetail"
)

// Kinds of [Error], which node.New returns.
var (
	// ErrInUse means that another process, or another Node in this one, holds the lock.
	ErrInUse = errors.New("data directory is in use")
	// ErrDamaged means that a file is missing, truncated or corrupt. See [Dir.AccessError].
	ErrDamaged = errors.New("data directory is damaged")
	// ErrNewer means that a newer version wrote the directory.
	ErrNewer = errors.New("data directory was written by a newer version")
	// ErrOtherCluster means that the directory belongs to a different cluster than its peers
	// or its state, or to an old generation of a cluster that was recovered or restored.
	ErrOtherCluster = errors.New("data directory belongs to another cluster")
	// ErrCopied means that the directory is not the one on which its node last started. See
	// node.Config.Moved.
	ErrCopied = errors.New("data directory was copied or moved")
	// ErrOtherID means that the directory has a different node ID than the requested one.
	ErrOtherID = errors.New("data directory has another node ID")
)

// ErrStorage is wrapped by the error of Node.Run when the log, the term or the vote could not
// be written, or the data directory is gone or no longer writable. The node stopped serving
// before it could break a guarantee.
//
// The torture harness matches this text; do not change it.
var ErrStorage = errors.New("storage failed")

// Error is a problem with a data directory. It wraps Kind.
type Error struct {
	Dir  string
	Kind error
	Text string
}

func (e *Error) Error() string { return fmt.Sprintf("data directory %s: %s", e.Dir, e.Text) }

func (e *Error) Unwrap() error { return e.Kind }

// Reason lets [errdetail.ReasonOf] recognize the error.
func (e *Error) Reason() errdetail.Reason { return errdetail.DataDir }
