package wire

import (
	"encoding/json"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
)

// CreateWorkerRequest is the body of POST /v1/workers.
type CreateWorkerRequest struct {
	Name    string `json:"name"`
	Runtime string `json:"runtime"`
	// Source is a path on the node that receives the request, an https URL, "sha256:" and the
	// digest of an artifact or, for the func runtime, the name of a function.
	Source string `json:"source"`
	// SHA256 is the expected digest of the code, in hex. It is required for a URL.
	SHA256 string            `json:"sha256,omitempty"`
	Args   []string          `json:"args,omitempty"`
	Env    map[string]string `json:"env,omitempty"`
	Config json.RawMessage   `json:"config,omitempty"` // any JSON
	Tags   map[string]string `json:"tags,omitempty"`
	// Restart is on_failure (the default), always or never.
	Restart string `json:"restart,omitempty"`
	Start   bool   `json:"start,omitempty"`
	By      string `json:"by,omitempty"`
	// StallTimeout fails a run that reports no progress for this long. The default is no limit.
	StallTimeout Duration `json:"stall_timeout,omitempty"`
}

// ReloadWorkerRequest is a [ChangeWorkerRequest] that keeps the settings.
type ReloadWorkerRequest struct {
	Source string `json:"source,omitempty"`
	SHA256 string `json:"sha256,omitempty"`
	By     string `json:"by,omitempty"`
}

// ChangeWorkerRequest is the body of POST /v1/workers/{id}/reload. Without a source, the current
// source is reloaded. Settings that are absent stay.
type ChangeWorkerRequest struct {
	Source      string            `json:"source,omitempty"`
	SHA256      string            `json:"sha256,omitempty"`
	Args        []string          `json:"args,omitzero"` // replaces all arguments, unless it is nil
	Env         map[string]string `json:"env,omitempty"` // variables to set
	UnsetEnv    []string          `json:"unset_env,omitempty"`
	Config      json.RawMessage   `json:"config,omitempty"`
	UnsetConfig bool              `json:"unset_config,omitempty"`
	Restart     string            `json:"restart,omitempty"`
	By          string            `json:"by,omitempty"`
}

// WorkerRequest is the optional body of start, stop, rollback and DELETE.
type WorkerRequest struct {
	By string `json:"by,omitempty"`
}

// WorkerTagsRequest is the body of PUT /v1/workers/{id}/tags. It replaces all tags.
type WorkerTagsRequest struct {
	Tags map[string]string `json:"tags"`
	By   string            `json:"by,omitempty"`
}

// WorkerChanged is the response to a change of a worker. Etag is that of the record right
// after the change.
type WorkerChanged struct {
	Revision       uint64 `json:"revision"`
	WorkerID       string `json:"worker_id"`
	State          string `json:"state"`
	StartRequested bool   `json:"start_requested"`
	Etag           uint64 `json:"etag"`
	// Lacks is set only on creation. See Worker.Lacks.
	Lacks string `json:"lacks,omitempty"`
}

// Workers is the response to GET /v1/workers, ordered by ID.
type Workers struct {
	Revision uint64    `json:"revision"`
	Age      *Duration `json:"age,omitempty"`
	Workers  []Worker  `json:"workers"`
	Next     string    `json:"next,omitempty"`
}

// Worker is the response to GET /v1/workers/{id} and an element of Workers. Only the former
// has Revision.
type Worker struct {
	Revision uint64    `json:"revision,omitempty"`
	Age      *Duration `json:"age,omitempty"`
	WorkerID string    `json:"worker_id"`
	Name     string    `json:"name"`
	Runtime  string    `json:"runtime"`
	// Source is the loaded source, or the pending one if none has been loaded yet.
	Source string `json:"source"`
	SHA256 string `json:"sha256,omitempty"`
	Size   int64  `json:"size,omitempty"` // in bytes
	// Next is the source of a reload that is in progress or has failed.
	Next  *WorkerSource `json:"next,omitempty"`
	State string        `json:"state"`
	// StartRequested reports that the worker starts once it is loaded.
	StartRequested bool `json:"start_requested"`
	// KeepsRunning reports that the worker keeps running Source while Next is loaded.
	KeepsRunning bool         `json:"keeps_running,omitempty"`
	Error        *WorkerError `json:"error,omitempty"`
	// Switching reports that a reload has succeeded, but that its first run has not begun.
	Switching bool `json:"switching,omitempty"`
	// Failing is set while the worker should run but its runs fail.
	Failing *WorkerFailing `json:"failing,omitempty"`
	// Pause keeps a started worker from running. It survives a stop, but is not shown while
	// the worker is stopped.
	Pause *Mark `json:"pause,omitempty"`
	// Lacks explains why no node can load or run the worker: no node has its runtime, or those
	// that do accept no work.
	Lacks    string `json:"lacks,omitempty"`
	Attempts int    `json:"attempts"` // attempts of the last load
	// StallTimeout is the one with which the worker was created.
	StallTimeout Duration `json:"stall_timeout,omitempty"`
	// InstanceID, NodeID and Token describe the lease under which the worker runs.
	InstanceID string            `json:"instance_id,omitempty"`
	NodeID     string            `json:"node_id,omitempty"`
	Token      uint64            `json:"token,omitempty"`
	Restart    string            `json:"restart"`
	Args       []string          `json:"args,omitempty"`
	Env        map[string]string `json:"env,omitempty"`
	Config     json.RawMessage   `json:"config,omitempty"`
	Tags       map[string]string `json:"tags"`
	CreatedAt  time.Time         `json:"created_at"`
	ChangedAt  time.Time         `json:"changed_at"`
	Etag       uint64            `json:"etag"`
	History    []WorkerSource    `json:"history"` // its sources, oldest first
	// Declared reports that a program declares the worker. Restart, Args, Env and Config are then those that it was
	// created or reloaded with. A run has only those in Overrides, and otherwise the ones that its replica declares.
	Declared bool `json:"declared,omitempty"`
	// Overrides has "restart", "args", "config" or "env.NAME" for each setting that was reloaded, or "*" for all.
	Overrides []string `json:"overrides,omitempty"`
	// Redacted is set for a token with the role read. Args and Config are then omitted, the
	// values of Env are empty, source URLs have no credentials or query, and error messages
	// other than an exit status are "(hidden)".
	Redacted bool `json:"redacted,omitempty"`
}

// WorkerSource is the origin of a worker's code and who requested it.
type WorkerSource struct {
	Source string    `json:"source"`
	SHA256 string    `json:"sha256,omitempty"`
	Size   int64     `json:"size,omitempty"`
	By     string    `json:"by,omitempty"`
	At     time.Time `json:"at"`
}

// WorkerError describes why the last load or run of a worker failed. Type is a stable
// identifier, such as source_not_found or exited.
type WorkerError struct {
	Type    string `json:"type"`
	Message string `json:"message"`
}

// WorkerFailing reports that consecutive runs of a worker have failed, or that the instance
// assigned to run it could not load it.
type WorkerFailing struct {
	Count  int         `json:"count"` // consecutive failures
	Error  WorkerError `json:"error"` // of the last failure
	NodeID string      `json:"node_id,omitempty"`
	At     time.Time   `json:"at"`
	// NextTry is the time of the next run. If it is nil, the worker runs as soon as an
	// instance is available.
	NextTry *time.Time `json:"next_try,omitempty"`
}

// Artifact is the response to PUT /v1/artifacts. To use it as a source, write "sha256:" and
// the digest.
type Artifact struct {
	Revision uint64 `json:"revision"`
	SHA256   string `json:"sha256"`
	Size     int64  `json:"size"`
}

// WorkerLogs is the response to GET /v1/workers/{id}/logs.
type WorkerLogs struct {
	Revision uint64           `json:"revision"`
	Lines    []worker.LogLine `json:"lines"` // oldest first
	// Missing has a sentence for each node whose output is unavailable.
	Missing []string `json:"missing"`
}
