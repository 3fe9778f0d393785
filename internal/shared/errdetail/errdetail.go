// Package errdetail gives errors a machine-readable reason, so that callers need not
// match the text of a message.
package errdetail

import (
	"encoding/json"
	"errors"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// Reason is a cause that is more specific than an error code. Its values are part
// of the HTTP API.
type Reason string

const (
	// NoCluster means that the node has neither bootstrapped nor joined a cluster yet.
	NoCluster Reason = "no_cluster"
	// IDConflict means that peers refuse the node because another process has its ID.
	IDConflict Reason = "id_conflict"
	// LostToRival means that the node has given up its cluster, because a rival has won.
	LostToRival Reason = "lost_to_rival"
	// ShortOfCPU means that the node or a voter waits so long for a CPU that responses may be late.
	ShortOfCPU Reason = "short_of_cpu"
	// DataDir means that the node cannot use its data directory. It is never sent over HTTP.
	DataDir Reason = "data_dir"
)

// Detail is the Detail of an [fsm.Error] that has a reason.
type Detail struct {
	Reason Reason `json:"reason"`
}

// New returns an [fsm.Error] with a reason, which may be empty.
func New(code fsm.Code, reason Reason, message string) error {
	err := &fsm.Error{Code: code, Message: message}
	if reason != "" {
		err.Detail = Detail{reason}
	}
	return err
}

// FromResponse converts an error response to an [fsm.Error] whose Detail is raw JSON, if its
// code is known.
func FromResponse(resp *apiclient.Error) error {
	for code := fsm.CodeInvalidArgument; code <= fsm.CodeInternal; code++ {
		if code.String() == resp.Code {
			e := &fsm.Error{Code: code, Message: resp.Message}
			if len(resp.Detail) > 0 {
				e.Detail = resp.Detail
			}
			return e
		}
	}
	return resp.Unknown()
}

// ReasonOf returns the reason of err, or "" if it has none. It accepts errors from a
// local node and from the API client.
func ReasonOf(err error) Reason {
	if e, ok := errors.AsType[reasoner](err); ok {
		return e.Reason()
	}
	e, ok := errors.AsType[*fsm.Error](err)
	if !ok {
		return ""
	}
	d, _ := e.Detail.(Detail)
	if raw, ok := e.Detail.(json.RawMessage); ok && json.Unmarshal(raw, &d) != nil {
		return ""
	}
	return d.Reason
}

// reasoner is an error that reports its reason itself.
type reasoner interface {
	error
	Reason() Reason
}

// Message returns the message of err without its error code.
func Message(err error) string {
	if e, ok := errors.AsType[*fsm.Error](err); ok {
		return e.Message
	}
	return err.Error()
}

// NoJoin ends the message that refuses a new node which expects peers, but is not told how to find them.
const NoJoin = "but it has no join address, so each replica would form its own cluster and run all the work: " +
	"for several replicas, set MIW_JOIN to a name or list of all of them and MIW_BOOTSTRAP_EXPECT=3; for one replica, set MIW_BOOTSTRAP_EXPECT=1"
