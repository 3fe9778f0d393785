package wire

import "time"

// CheckpointRequest is the body of PUT /v1/checkpoints. It has Sequence with Value or Delete, or
// only Done.
type CheckpointRequest struct {
	Key   string `json:"key"`
	Token uint64 `json:"token"` // of the key's current grant
	// Sequence orders the writes of one grant, from 1. A write that is not above the stored one
	// fails with etag_mismatch, unless it repeats that write.
	Sequence uint64 `json:"sequence,omitempty"`
	Value    []byte `json:"value,omitzero"` // at most 64 KiB
	// Done records that work which runs once has succeeded, and keeps the stored value.
	Done bool `json:"done,omitempty"`
	// Delete deletes the stored value, and the checkpoint unless it is done.
	Delete bool `json:"delete,omitempty"`
}

// Checkpoints is the response to GET /v1/checkpoints, ordered by key.
type Checkpoints struct {
	Revision    uint64       `json:"revision"`
	Age         *Duration    `json:"age,omitempty"`
	Checkpoints []Checkpoint `json:"checkpoints"`
	Next        string       `json:"next,omitempty"`
	// DeletedSequence is that of the last Delete by the current grant of the requested key.
	DeletedSequence uint64 `json:"deleted_sequence,omitempty"`
}

// Checkpoint is what the holders of a key have stored for their successors.
type Checkpoint struct {
	Key  string `json:"key"`
	Size int    `json:"size"` // of the value, in bytes
	// Token and Sequence are those of the write of the value. They are 0 if only Done was set.
	Token     uint64    `json:"token"`
	Sequence  uint64    `json:"sequence"`
	Done      bool      `json:"done"`
	UpdatedAt time.Time `json:"updated_at,omitzero"`
	// Value is nil in a list, for the role read, and if Sequence is 0. An empty value is not nil.
	Value []byte `json:"value,omitzero"`
}
