// Package wire defines the request and response bodies of the HTTP API.
//
// Field names never change, but fields may be added. Times are UTC, and a zero time is omitted.
// Age bounds the staleness of a read: the response includes every write acknowledged more than Age
// ago. It is absent if unknown.
package wire

import "time"

const (
	// Heartbeat is the interval of the comments that keep an idle event stream open.
	Heartbeat = 15 * time.Second
	// MaxTimeout bounds ?timeout= and the wait of an acquire.
	MaxTimeout = 366 * 24 * time.Hour
	// BackupType is the media type of a backup.
	BackupType = "application/octet-stream"
)

// Status is the response to GET /v1/status.
type Status struct {
	Revision     uint64    `json:"revision"`
	Age          *Duration `json:"age,omitempty"`
	NodeID       string    `json:"node_id"`
	InstanceID   string    `json:"instance_id"`
	Boot         uint64    `json:"boot"`
	ClusterID    string    `json:"cluster_id"`
	Generation   uint64    `json:"generation"`
	Version      uint32    `json:"version"`
	Role         string    `json:"role"`
	LeaderID     string    `json:"leader_id"`
	Term         uint64    `json:"term"`
	CommitIndex  uint64    `json:"commit_index"`
	AppliedIndex uint64    `json:"applied_index"`
	Ready        bool      `json:"ready"`
	ReadyReason  string    `json:"ready_reason,omitempty"`
	Draining     bool      `json:"draining"`
	Quorum       Quorum    `json:"quorum"`
	RecoveryWait string    `json:"recovery_wait,omitempty"` // what an automatic recovery is waiting for
	LastRecovery Recovery  `json:"last_recovery,omitzero"`
}

// Attention is the part of GET /v1/status that lists the work that needs attention.
type Attention struct {
	Items  []AttentionItem `json:"attention"`        // at most 100
	Counts map[string]int  `json:"attention_counts"` // by kind, including what Items omits
	Total  int             `json:"attention_total"`
}

// AttentionItem is one singleton, workload, schedule, worker or group that needs attention.
type AttentionItem struct {
	Kind   string    `json:"kind"`           // stuck, stalled, refused, unowned, overdue, failing, displaced, held or overridden
	Key    string    `json:"key"`            // the key of its lease, the name of a group, or the place of displaced state
	Name   string    `json:"name,omitempty"` // of a worker
	Detail string    `json:"detail"`
	Since  time.Time `json:"since"`
}

// Recovery is the automatic recovery that began the cluster's generation.
type Recovery struct {
	At                time.Time `json:"at"`
	NodeID            string    `json:"node_id"`                      // the survivor whose state was kept
	LastLeaderContact time.Time `json:"last_leader_contact,omitzero"` // of that survivor; later writes are lost
}

// Quorum is the node's view of the voters.
type Quorum struct {
	Voters int  `json:"voters"`
	Alive  int  `json:"alive"`
	OK     bool `json:"ok"`
}

// Members is the response to GET /v1/members, ordered by node ID.
type Members struct {
	Revision uint64    `json:"revision"`
	Age      *Duration `json:"age,omitempty"`
	Members  []Member  `json:"members"`
	Next     string    `json:"next,omitempty"`
}

// Member is a node of the cluster, as seen by the responding node.
type Member struct {
	NodeID  string            `json:"node_id"`
	Addr    string            `json:"addr"`
	APIAddr string            `json:"api_addr,omitempty"`
	Zone    string            `json:"zone"`
	Labels  map[string]string `json:"labels"`
	Voter   bool              `json:"voter"`
	Leader  bool              `json:"leader"`
	Gossip  string            `json:"gossip"` // alive, suspect, dead, left or unknown
	Version uint32            `json:"version"`
	// LastContact is the time since the responding node heard from the member, or nil if it
	// never has.
	LastContact *Duration `json:"last_contact,omitempty"`
	// Lag is how many log entries the member is behind, or nil if that is unknown. See
	// node.Member for this field and the following ones.
	Lag                  *uint64   `json:"lag,omitempty"`
	Release              string    `json:"release,omitempty"`
	CertificateExpiresAt time.Time `json:"certificate_expires_at,omitzero"`
	CertificateExpiring  bool      `json:"certificate_expiring,omitempty"`
}

// Instances is the response to GET /v1/instances, in join order.
type Instances struct {
	Revision  uint64     `json:"revision"`
	Age       *Duration  `json:"age,omitempty"`
	Instances []Instance `json:"instances"`
	Next      string     `json:"next,omitempty"`
}

// Instance is a process or client session to which work can be assigned.
type Instance struct {
	InstanceID     string            `json:"instance_id"`
	NodeID         string            `json:"node_id"`
	Name           string            `json:"name,omitempty"`
	JoinedAt       time.Time         `json:"joined_at"`
	JoinedRevision uint64            `json:"joined_revision"`
	Draining       bool              `json:"draining"`
	Cordoned       bool              `json:"cordoned"`
	Drain          *Mark             `json:"drain,omitempty"`
	Cordon         *Mark             `json:"cordon,omitempty"`
	Zone           string            `json:"zone"`
	Labels         map[string]string `json:"labels"`
	Leases         int               `json:"leases"`
	// Work is the number of singletons, workloads, schedules and workers that the instance holds.
	Work int `json:"work"`
}

// Mark records who set a drain, cordon or pause, why, and for how long.
type Mark struct {
	Reason    string    `json:"reason,omitempty"`
	By        string    `json:"by,omitempty"`
	At        time.Time `json:"at"`
	ExpiresIn Duration  `json:"expires_in,omitempty"` // expires no earlier than this long after At
}

// MarkRequest is the body of drain, undrain, cordon and uncordon. All fields are optional.
type MarkRequest struct {
	Reason    string   `json:"reason,omitempty"`
	By        string   `json:"by,omitempty"`
	ExpiresIn Duration `json:"expires_in,omitempty"`
}

// Accepted is the response to a committed change whose effects may still be in progress.
type Accepted struct {
	Revision uint64 `json:"revision"`
}

// OpenSessionRequest is the body of POST /v1/sessions.
type OpenSessionRequest struct {
	TTL      Duration          `json:"ttl"`
	Name     string            `json:"name,omitempty"`
	Labels   map[string]string `json:"labels,omitempty"`
	Instance bool              `json:"instance,omitempty"`
}

// Session is the response to POST /v1/sessions. The session ID is a secret.
type Session struct {
	Revision  uint64   `json:"revision"`
	SessionID string   `json:"session_id"`
	TTL       Duration `json:"ttl"`
	// TrustedFor counts from the moment the request was sent.
	TrustedFor Duration `json:"trusted_for"`
	InstanceID string   `json:"instance_id,omitempty"`
}

// KeptAlive is the response to a keep-alive.
type KeptAlive struct {
	Revision   uint64      `json:"revision"`
	TTL        Duration    `json:"ttl"`
	TrustedFor Duration    `json:"trusted_for"`
	Leases     []KeptLease `json:"leases,omitzero"` // nil if Unchanged is set
	// LeasesRevision identifies the list. It is set if the request has the header
	// Miw-Leases-Revision or Miw-Leases-Since and the session has ever held a lease.
	LeasesRevision uint64 `json:"leases_revision,omitempty"`
	// Unchanged means that the list which that header named is still current.
	Unchanged bool `json:"unchanged,omitempty"`
	// Since is the value of the header Miw-Leases-Since if the response has only the changes to
	// that list. Leases then has the leases that are new or have changed, and Ended the tokens of
	// those that are gone.
	Since uint64   `json:"since,omitempty"`
	Ended []uint64 `json:"ended,omitempty"`
	// Crowded means that the node serves many clients. One that knows another node should use that.
	Crowded bool `json:"crowded,omitempty"`
	// RepeatAfter is set if the cluster has many sessions. A client should wait that long for a
	// response before it repeats a request, unless that would cost it a lease.
	RepeatAfter Duration `json:"repeat_after,omitempty"`
}

// KeptLease is a lease of the session. It is confirmed only if State is "held".
type KeptLease struct {
	Key   string `json:"key"`
	Token uint64 `json:"token"`
	State string `json:"state"`
	// Group and Workload are set if a group granted the lease.
	Group    string `json:"group,omitempty"`
	Workload string `json:"workload,omitempty"`
}

// Leases is the response to GET /v1/leases, ordered by key.
type Leases struct {
	Revision uint64    `json:"revision"`
	Age      *Duration `json:"age,omitempty"`
	Leases   []Lease   `json:"leases"`
	Next     string    `json:"next,omitempty"`
	// PausedSingletons are those that match the key or prefix. Only the first page has them.
	PausedSingletons []PausedSingleton `json:"paused_singletons,omitempty"`
}

// PausedSingleton is a singleton that does not run until it is resumed.
type PausedSingleton struct {
	Key       string    `json:"key"`
	Reason    string    `json:"reason,omitempty"`
	By        string    `json:"by,omitempty"`
	At        time.Time `json:"at"`
	ExpiresIn Duration  `json:"expires_in,omitempty"` // expires no earlier than this long after At
}

// MoveRequest is the body of POST /v1/singletons/move.
type MoveRequest struct {
	Key    string `json:"key"`
	To     string `json:"to"` // an instance ID
	Reason string `json:"reason,omitempty"`
	By     string `json:"by,omitempty"`
}

// PauseRequest is the body of POST /v1/singletons/pause and, without ExpiresIn, of resume.
type PauseRequest struct {
	Key       string   `json:"key"`
	Reason    string   `json:"reason,omitempty"`
	By        string   `json:"by,omitempty"`
	ExpiresIn Duration `json:"expires_in,omitempty"`
}

// Lease is a key that is held, or free but barred.
type Lease struct {
	Key              string    `json:"key"`
	Token            uint64    `json:"token"`
	Holder           *Holder   `json:"holder,omitempty"` // nil if the key is barred
	TTL              Duration  `json:"ttl,omitempty"`
	AcquiredAt       time.Time `json:"acquired_at,omitzero"`
	AcquiredRevision uint64    `json:"acquired_revision"`
	State            string    `json:"state"`
	MinHold          Duration  `json:"min_hold,omitempty"` // counts from AcquiredAt; 0 once it has ended
	Group            string    `json:"group,omitempty"`    // the group that granted it
	Stuck            *Stuck    `json:"stuck,omitempty"`
	Successor        string    `json:"successor,omitempty"`
	By               string    `json:"by,omitempty"`
	Reason           string    `json:"reason,omitempty"`
	Waiters          int       `json:"waiters"`             // for a slot, those of the key that it belongs to
	Limit            int       `json:"limit,omitempty"`     // set if the lease is that of a slot
	Singleton        bool      `json:"singleton,omitempty"` // the holder is a singleton, which can be paused
	Once             bool      `json:"once,omitempty"`      // the holder is work that runs once
}

// Holder identifies the session that holds a lease by name and instance. It never includes the
// session ID.
type Holder struct {
	Name       string `json:"name"`
	InstanceID string `json:"instance_id,omitempty"`
	NodeID     string `json:"node_id"`
	// Who is the holder name within the session, if the acquire gave one.
	Who string `json:"who,omitempty"`
}

// AcquireRequest is the body of POST /v1/leases/acquire.
type AcquireRequest struct {
	Key       string   `json:"key"`
	SessionID string   `json:"session_id"`
	Holder    string   `json:"holder,omitempty"`
	Wait      Duration `json:"wait,omitempty"`
	LockDelay Duration `json:"lock_delay,omitempty"`
	// MinHold keeps the key from any other grant until this long after this one, however the
	// lease ends.
	MinHold Duration `json:"min_hold,omitempty"`
	// Limit admits up to that many holders at once, at most 1000. Above 1, the lease is that of a
	// slot, and has the key KEY#SLOT.
	Limit int `json:"limit,omitempty"`
}

// Acquired is the response to an acquire.
type Acquired struct {
	Revision uint64 `json:"revision"`
	Key      string `json:"key"` // of the lease, which is KEY#SLOT for a slot
	Token    uint64 `json:"token"`
	Slot     *int   `json:"slot,omitempty"` // from 0; nil without a limit above 1
	// Inherit means that the node will not withdraw the grant. It is therefore valid for as long as
	// the session was before the first request with this holder name.
	Inherit bool `json:"inherit,omitempty"`
}

// ReleaseRequest is the body of POST /v1/leases/release. A release that returned uncertain may
// still be applied later. Retry it until it returns 200 or stale_token, or acquire the key
// under another holder name. The same holder would get the same grant again and then lose it
// to the delayed release.
type ReleaseRequest struct {
	Key       string `json:"key"`
	Token     uint64 `json:"token"`
	SessionID string `json:"session_id"`
	// Failure, if set, reports that the run failed, and why. It is stored as one line of at
	// most 512 bytes.
	Failure string `json:"failure,omitempty"`
}

// StuckRequest is the body of POST /v1/leases/stuck, by which a holder reports that its work was
// told to stop and has not. The lease stays held, and is listed as stuck until it ends.
type StuckRequest struct {
	Key       string `json:"key"`
	Token     uint64 `json:"token"`
	SessionID string `json:"session_id"`
	// Detail is the reason and the stack of the work. It is cut to 16 KiB.
	Detail string `json:"detail,omitempty"`
}

// TransferRequest is the body of POST /v1/leases/transfer.
type TransferRequest struct {
	Key    string `json:"key"`
	Token  uint64 `json:"token"`
	To     string `json:"to"`
	Reason string `json:"reason,omitempty"`
	By     string `json:"by,omitempty"`
}

// RevokeRequest is the body of POST /v1/leases/revoke.
type RevokeRequest struct {
	Key    string `json:"key"`
	Token  uint64 `json:"token"`
	Reason string `json:"reason,omitempty"`
	By     string `json:"by,omitempty"`
}

// StepDownRequest is the body of POST /v1/raft/step-down.
type StepDownRequest struct {
	To string `json:"to,omitempty"`
}

// History is the response to GET /v1/history, oldest entry first.
type History struct {
	Revision uint64         `json:"revision"`
	Age      *Duration      `json:"age,omitempty"`
	Entries  []HistoryEntry `json:"entries"`
	Next     string         `json:"next,omitempty"`
}

// HistoryEntry is one grant. The current grant has no EndedAt.
type HistoryEntry struct {
	Key             string    `json:"key"`
	Token           uint64    `json:"token"`
	InstanceID      string    `json:"instance_id,omitempty"`
	NodeID          string    `json:"node_id"`
	Name            string    `json:"name,omitempty"`
	GrantedAt       time.Time `json:"granted_at"`
	GrantedRevision uint64    `json:"granted_revision"`
	EndedAt         time.Time `json:"ended_at,omitzero"`
	EndedRevision   uint64    `json:"ended_revision,omitempty"`
	EndReason       string    `json:"end_reason,omitempty"`
	By              string    `json:"by,omitempty"`
	Reason          string    `json:"reason,omitempty"`
	// Gap is how long the key had no owner before this grant, by the leader's clock. It is 0s
	// if the lease changed hands within one log entry or no previous owner is known. It covers
	// only the lease: see Downtime for the work.
	Gap Duration `json:"gap"`
	// FormerToken is the token of the key's previous grant, or 0 if none is known.
	FormerToken uint64 `json:"former_token,omitempty"`
	// Downtime is how long the key's work was not running before this grant: from the end of
	// the last run under an earlier grant to the start of the first run under this one. It is
	// nil if DowntimeKind is empty, "idle" or "unknown".
	Downtime *Duration `json:"downtime,omitempty"`
	// DowntimeKind is "measured", "upper_bound", "lower_bound", "idle" or "unknown". It is empty if no
	// earlier grant is known.
	DowntimeKind string `json:"downtime_kind,omitempty"`
}

// RecentEvents is the response to GET /v1/events/recent, oldest event first. A stream that
// starts after Revision continues the first page.
type RecentEvents struct {
	Revision uint64    `json:"revision"`
	Age      *Duration `json:"age,omitempty"`
	Events   []Event   `json:"events"`
	Next     string    `json:"next,omitempty"`
}

// Event is the data of one server-sent event.
type Event struct {
	Revision   uint64    `json:"revision"`
	Position   uint32    `json:"position"`
	Type       string    `json:"type"`
	At         time.Time `json:"at,omitzero"`
	Key        string    `json:"key,omitempty"`
	Token      uint64    `json:"token,omitempty"`
	InstanceID string    `json:"instance_id,omitempty"`
	NodeID     string    `json:"node_id,omitempty"`
	Name       string    `json:"name,omitempty"`
	To         string    `json:"to,omitempty"`
	Reason     string    `json:"reason,omitempty"`
	By         string    `json:"by,omitempty"`
	Detail     string    `json:"detail,omitempty"`
	Term       uint64    `json:"term,omitempty"`
	Version    uint64    `json:"version,omitempty"`
	// Total is the job's total for job.recorded, and the number of effective assignments for
	// group.planned.
	Total uint64 `json:"total,omitempty"`
	// WorkerID and the fields up to Error describe the worker of a worker event. Key also
	// contains the ID.
	WorkerID string `json:"worker_id,omitempty"`
	Runtime  string `json:"runtime,omitempty"`
	State    string `json:"state,omitempty"`
	// StartRequested reports that the worker starts once it is loaded.
	StartRequested bool         `json:"start_requested,omitempty"`
	Error          *WorkerError `json:"error,omitempty"`
	// Certain is how long the runs of a lease.overlap event definitely overlapped.
	Certain Duration `json:"certain,omitempty"`
}

// Health is the response to GET /healthz, /readyz and /servingz.
type Health struct {
	Revision uint64 `json:"revision"`
	OK       bool   `json:"ok"`
}

// Resync is the data of a resync event. The cluster no longer has all events up to Revision,
// or it is not the cluster that the reader's position came from. The reader should reread the
// state, which is at least that new, and continue with the stream.
type Resync struct {
	Revision uint64 `json:"revision"`
	// Initial is set in a stream from revision 0 if the missing events happened before it began.
	// The retained events after Revision follow.
	Initial bool `json:"initial,omitempty"`
}

// ErrorBody is the JSON form of an error.
type ErrorBody struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	Detail  any    `json:"detail,omitempty"`
}
