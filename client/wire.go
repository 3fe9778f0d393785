package client

import "time"

// The parts of the API's bodies that the client uses. Package api has the complete types, but
// it links the node.

type wireDuration time.Duration

func (d wireDuration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }

func (d *wireDuration) UnmarshalText(text []byte) error {
	v, err := time.ParseDuration(string(text))
	*d = wireDuration(v)
	return err
}

type openRequest struct {
	TTL      wireDuration `json:"ttl"`
	Name     string       `json:"name"`
	Instance bool         `json:"instance,omitempty"`
}

type openResponse struct {
	Revision   uint64       `json:"revision"`
	SessionID  string       `json:"session_id"`
	TrustedFor wireDuration `json:"trusted_for"`
}

type keepAliveResponse struct {
	Revision   uint64       `json:"revision"`
	TrustedFor wireDuration `json:"trusted_for"`
	Leases     []keptLease  `json:"leases"`
	// LeasesRevision identifies the list. It is 0 if the session has never held a lease.
	LeasesRevision uint64 `json:"leases_revision"`
	// Unchanged means that the list which the request named stands in for Leases.
	Unchanged bool `json:"unchanged"`
	// Since, if set, is the list that Leases and Ended are the changes to.
	Since uint64   `json:"since"`
	Ended []uint64 `json:"ended"`
	// Crowded means that the client should use another node if it can.
	Crowded bool `json:"crowded"`
	// RepeatAfter is how long a cluster with many sessions asks its clients to wait for a response.
	RepeatAfter wireDuration `json:"repeat_after"`
}

type watchResponse struct {
	Revision uint64 `json:"revision"`
	Changed  uint64 `json:"changed_revision"` // 0 if the watch has timed out
}

type keptLease struct {
	Key      string `json:"key"`
	Token    uint64 `json:"token"`
	State    string `json:"state"`
	Workload string `json:"workload"` // set if a group granted the lease
}

type acquireRequest struct {
	Key       string       `json:"key"`
	SessionID string       `json:"session_id"`
	Holder    string       `json:"holder"`
	Wait      wireDuration `json:"wait,omitempty"`
	LockDelay wireDuration `json:"lock_delay,omitempty"`
	MinHold   wireDuration `json:"min_hold,omitempty"`
	Limit     int          `json:"limit,omitempty"`
}

type acquireResponse struct {
	Revision uint64 `json:"revision"`
	Key      string `json:"key"` // of the lease, which differs from the requested one for a slot
	Token    uint64 `json:"token"`
	// Inherit means that the node will not withdraw the grant.
	Inherit bool `json:"inherit"`
}

type releaseRequest struct {
	Key       string `json:"key"`
	Token     uint64 `json:"token"`
	SessionID string `json:"session_id"`
	Failure   string `json:"failure,omitempty"`
}

type stuckRequest struct {
	Key       string `json:"key"`
	Token     uint64 `json:"token"`
	SessionID string `json:"session_id"`
	Detail    string `json:"detail"`
}

type leasesResponse struct {
	Leases []struct {
		Token  uint64 `json:"token"`
		Holder struct {
			Who string `json:"who"`
		} `json:"holder"`
	} `json:"leases"`
}

type checkpointRequest struct {
	Key      string `json:"key"`
	Token    uint64 `json:"token"`
	Sequence uint64 `json:"sequence"`
	Value    []byte `json:"value,omitempty"`
	Delete   bool   `json:"delete,omitempty"`
}

type checkpointsResponse struct {
	Checkpoints     []storedCheckpoint `json:"checkpoints"`
	DeletedSequence uint64             `json:"deleted_sequence"`
}

type storedCheckpoint struct {
	Sequence uint64 `json:"sequence"`
	Value    []byte `json:"value"`
}

type memberRequest struct {
	SessionID string   `json:"session_id"`
	Workloads []string `json:"workloads,omitzero"` // only nil means all
	Capacity  float64  `json:"capacity,omitempty"`
}

type loadsRequest struct {
	SessionID string       `json:"session_id"`
	Samples   []loadSample `json:"samples,omitempty"`
}

type loadSample struct {
	Workload string   `json:"workload"`
	Token    uint64   `json:"token"`
	Amount   *float64 `json:"amount,omitempty"`
	Seconds  float64  `json:"seconds"`
	Meter    []byte   `json:"meter,omitempty"`
}

type loadsResponse struct {
	Meters [][]byte `json:"meters"`
}

type groupRequest struct {
	Assigner  string            `json:"assigner,omitempty"`
	Workloads []workloadRequest `json:"workloads"`
	By        string            `json:"by"`
}

type workloadRequest struct {
	Key    string  `json:"key"`
	Weight float64 `json:"weight,omitempty"`
}
