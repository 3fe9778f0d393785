package node

import "errors"

// ErrDuplicateID is in the error of Run when a running member of the cluster has
// the same node ID. That member is not affected.
var ErrDuplicateID = errors.New("duplicate node ID")

// ErrAlreadyRun is returned by a second Run of one Node.
var ErrAlreadyRun = errors.New("node: Run may be called once")

// errLeadershipLost is the cause that ends a term's context.
var errLeadershipLost = errors.New("leadership lost")
