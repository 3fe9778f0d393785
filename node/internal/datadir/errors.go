package datadir

import (
	"errors"
	"fmt"

	"github.com/miwnode/miwnode/internal/errdetail"
)

// Faults of a data folder, returned by New.
var (
	// ErrInUse: another process (or another Node of this one) holds the folder.
	ErrInUse = errors.New("data directory is in use")
	// ErrDamaged: a file of the folder can't be read or is cut short.
	ErrDamaged = errors.New("data directory is damaged")
	// ErrNewer: a newer version wrote the folder.
	ErrNewer = errors.New("data directory was written by a newer version")
	// ErrOtherCluster: the folder belongs to another cluster than its peers or its state,
	// or to an old generation of a cluster that was recovered or restored.
	ErrOtherCluster = errors.New("data directory belongs to another cluster")
	// ErrCopied: it is not the folder on which its node was last started.
	// See Config.Moved.
	ErrCopied = errors.New("data directory was copied or moved")
	// ErrOtherID: the folder has a node ID and it is not the one asked for.
	ErrOtherID = errors.New("data directory has another node ID")
)

// ErrStorage is in the error of Run when the log, the term or the vote could
// not be written, or the data folder is gone or takes no file any more: the node
// stopped serving before it could break a promise.
var ErrStorage = errors.New("storage failed")

// Error names the folder beside the fault.
type Error struct {
	Dir  string
	Kind error
	Text string
}

func (e *Error) Error() string { return fmt.Sprintf("data directory %s: %s", e.Dir, e.Text) }

func (e *Error) Unwrap() error { return e.Kind }

// Reason lets [errdetail.ReasonOf] recognize the error.
func (e *Error) Reason() errdetail.Reason { return errdetail.DataDir }
