package wire

import "time"

// Groups is the response to GET /v1/groups, ordered by name. Each group is complete. A page
// ends with the group that takes it above 10000 workloads.
type Groups struct {
	Revision uint64    `json:"revision"`
	Age      *Duration `json:"age,omitempty"`
	Groups   []Group   `json:"groups"`
	Next     string    `json:"next,omitempty"`
}

// Group is the response to GET /v1/groups/{name} and an element of Groups. Only the former has
// Revision, and Next if more workloads follow. Owners, members and the planner are instances.
type Group struct {
	Revision      uint64          `json:"revision,omitempty"`
	Age           *Duration       `json:"age,omitempty"`
	Name          string          `json:"name"`
	Assigner      string          `json:"assigner"`
	Rebalance     string          `json:"rebalance"`
	MaxMoves      int             `json:"max_moves"` // 0: a tenth of the group
	By            string          `json:"by,omitempty"`
	UpdatedAt     time.Time       `json:"updated_at,omitzero"`
	Inputs        uint64          `json:"inputs"`
	PlannedInputs uint64          `json:"planned_inputs"` // less than inputs: a plan is due
	PlannedAt     time.Time       `json:"planned_at,omitzero"`
	Planner       string          `json:"planner,omitempty"` // empty if there is no planner
	Counts        map[string]int  `json:"counts"`            // all workloads, by status
	Members       []GroupMember   `json:"members"`
	Workloads     []GroupWorkload `json:"workloads"`
	Pins          []Pin           `json:"pins"`
	Next          string          `json:"next,omitempty"`
}

// GroupMember is an instance that accepts workloads of a group.
type GroupMember struct {
	InstanceID string    `json:"instance_id"`
	NodeID     string    `json:"node_id"`
	Name       string    `json:"name,omitempty"`
	Zone       string    `json:"zone"`
	Declares   string    `json:"declares"` // all, catalog, keys or, in the workers group, runtimes
	Runtimes   []string  `json:"runtimes,omitempty"`
	Capacity   float64   `json:"capacity,omitempty"`
	Embedded   bool      `json:"embedded"` // the member can be the planner
	Draining   bool      `json:"draining"`
	Cordoned   bool      `json:"cordoned"`
	JoinedAt   time.Time `json:"joined_at"`
	Workloads  int       `json:"workloads"`      // how many it owns
	Load       *float64  `json:"load,omitempty"` // the sum of their loads; nil if the group has none
}

// GroupWorkload is a workload of a group. Its lease has the key GROUP/KEY.
type GroupWorkload struct {
	Key         string            `json:"key"`
	DisplayName string            `json:"display_name,omitempty"`
	Weight      float64           `json:"weight"`
	Load        *float64          `json:"load,omitempty"` // per second; nil if it has not been measured
	Labels      map[string]string `json:"labels,omitempty"`
	Status      string            `json:"status"`
	Owner       string            `json:"owner,omitempty"` // empty if there is no owner
	NodeID      string            `json:"node_id,omitempty"`
	Name        string            `json:"name,omitempty"`
	Token       uint64            `json:"token,omitempty"`
	Since       time.Time         `json:"since,omitzero"`
	Successor   string            `json:"successor,omitempty"`
	Preparing   bool              `json:"preparing,omitempty"` // the successor is preparing while the owner keeps running
	By          string            `json:"by,omitempty"`        // who requested that the owner stop
	Reason      string            `json:"reason,omitempty"`
	Pin         *Pin              `json:"pin,omitempty"`
	Pause       *Mark             `json:"pause,omitempty"`
	Failure     *Failure          `json:"failure,omitempty"`
	Stuck       *Stuck            `json:"stuck,omitempty"`
	LastOwner   *LastOwner        `json:"last_owner,omitempty"`
}

// Pin ties a workload to an instance.
type Pin struct {
	Workload   string    `json:"workload"`
	InstanceID string    `json:"instance_id"`
	NodeID     string    `json:"node_id"`
	Reason     string    `json:"reason,omitempty"`
	By         string    `json:"by,omitempty"`
	At         time.Time `json:"at"`
	ExpiresIn  Duration  `json:"expires_in,omitempty"` // expires no earlier than this long after At
}

// Failure describes the last failed run of a workload and counts consecutive failures.
type Failure struct {
	InstanceID string    `json:"instance_id"`
	Count      int       `json:"count"`
	Error      string    `json:"error"`
	At         time.Time `json:"at"`
}

// Stuck describes a run that was asked to stop and has not returned: since when, and where it
// is blocked.
type Stuck struct {
	At     time.Time `json:"at"`
	Detail string    `json:"detail,omitempty"`
}

// LastOwner is the previous owner of a workload.
type LastOwner struct {
	InstanceID string    `json:"instance_id"`
	NodeID     string    `json:"node_id"`
	Name       string    `json:"name,omitempty"`
	EndedAt    time.Time `json:"ended_at"`
	EndReason  string    `json:"end_reason"`
}

// PutGroupRequest is the body of PUT /v1/groups/{name}.
type PutGroupRequest struct {
	Assigner  string            `json:"assigner,omitempty"`
	Rebalance string            `json:"rebalance,omitempty"`
	MaxMoves  uint32            `json:"max_moves,omitempty"`
	Workloads []WorkloadRequest `json:"workloads"`
	By        string            `json:"by,omitempty"`
}

// WorkloadRequest declares a workload.
type WorkloadRequest struct {
	Key         string            `json:"key"`
	DisplayName string            `json:"display_name,omitempty"`
	Weight      *float64          `json:"weight,omitempty"` // default 1
	Labels      map[string]string `json:"labels,omitempty"`
}

// GroupPut is the response to PUT /v1/groups/{name}.
type GroupPut struct {
	Revision    uint64 `json:"revision"`
	Workloads   int    `json:"workloads"`
	CatalogHash string `json:"catalog_hash,omitempty"`
}

// DeleteGroupRequest is the optional body of DELETE /v1/groups/{name}.
type DeleteGroupRequest struct {
	By string `json:"by,omitempty"`
}

// JoinRequest is the body of POST /v1/groups/{name}/join.
type JoinRequest struct {
	SessionID string `json:"session_id"`
	// Workloads are the keys that the member can run. The default is all workloads of the
	// group.
	Workloads []string `json:"workloads,omitempty"`
	// Capacity is the most total weight that the member accepts. 0 means no limit.
	Capacity float64 `json:"capacity,omitempty"`
}

// Joined is the response to a join. Grants arrive in the session's keep-alive responses.
type Joined struct {
	Revision   uint64 `json:"revision"`
	InstanceID string `json:"instance_id"`
}

// LeaveRequest is the body of POST /v1/groups/{name}/leave.
type LeaveRequest struct {
	SessionID string `json:"session_id"`
}

// SteerRequest is the body of move, pin, unpin, pause and resume. To applies to move and pin,
// and ExpiresIn to pin and pause.
type SteerRequest struct {
	Workload  string   `json:"workload"`
	To        string   `json:"to,omitempty"`
	Reason    string   `json:"reason,omitempty"`
	By        string   `json:"by,omitempty"`
	ExpiresIn Duration `json:"expires_in,omitempty"`
}

// RecordJobRequest is the body of POST /v1/jobs/record.
type RecordJobRequest struct {
	Key string `json:"key"`
	// LeaseKey is the lease to which Token belongs. The default is Key.
	LeaseKey string `json:"lease_key,omitempty"`
	// Token fences the record. 0 records without a lease.
	Token uint64 `json:"token,omitempty"`
	// Outcome defaults to "done". "started" opens a run.
	Outcome string `json:"outcome,omitempty"`
	Detail  string `json:"detail,omitempty"`
}

// JobRecorded is the response to POST /v1/jobs/record.
type JobRecorded struct {
	Revision uint64 `json:"revision"`
	Total    uint64 `json:"total"`
}

// Jobs is the response to GET /v1/jobs, ordered by key.
type Jobs struct {
	Revision uint64    `json:"revision"`
	Age      *Duration `json:"age,omitempty"`
	Jobs     []Job     `json:"jobs"`
	Next     string    `json:"next,omitempty"`
}

// Job is the record of the executions of one key.
type Job struct {
	Key    string    `json:"key"`
	Total  uint64    `json:"total"`
	Owner  string    `json:"owner"` // instance of the last record, or the name of its session
	NodeID string    `json:"node_id,omitempty"`
	LastAt time.Time `json:"last_at,omitzero"`
	Recent []JobRun  `json:"recent"` // oldest first
}

// JobRun is one execution. It is still running if EndedAt is zero.
type JobRun struct {
	At         time.Time `json:"at"`
	EndedAt    time.Time `json:"ended_at,omitzero"`
	Token      uint64    `json:"token,omitempty"`
	LeaseKey   string    `json:"lease_key,omitempty"`
	InstanceID string    `json:"instance_id,omitempty"`
	NodeID     string    `json:"node_id,omitempty"`
	Name       string    `json:"name,omitempty"`
	Outcome    string    `json:"outcome"`
	Detail     string    `json:"detail,omitempty"`

	// The remaining fields are set for a schedule. For a manual run, Due is the time of the trigger.
	Due     time.Time `json:"due,omitzero"`
	Attempt uint32    `json:"attempt,omitempty"` // from 1
	Manual  bool      `json:"manual,omitempty"`
	// If Skipped is not 0, the record stands for that many due times from FirstSkipped to Due, and
	// Detail is the reason why they did not run.
	Skipped      uint64    `json:"skipped,omitempty"`
	FirstSkipped time.Time `json:"first_skipped,omitzero"`
}

// Why is the response to GET /v1/groups/{name}/why and GET /v1/singletons/why. For a singleton,
// Workload is its key, and Group and Instances are empty.
type Why struct {
	Revision  uint64    `json:"revision"`
	Age       *Duration `json:"age,omitempty"`
	Group     string    `json:"group"`
	Workload  string    `json:"workload"`
	Status    string    `json:"status"`
	Owner     string    `json:"owner,omitempty"`
	Successor string    `json:"successor,omitempty"`
	Pause     *Mark     `json:"pause,omitempty"` // only for a singleton
	// Because lists the reasons, the decisive one first.
	Because []string `json:"because"`
	// Instances are the members, in join order.
	Instances []Judgement `json:"instances"`
}

// Judgement reports whether an instance is eligible for a workload, and why.
type Judgement struct {
	InstanceID string `json:"instance_id"`
	Can        bool   `json:"can"`
	Because    string `json:"because"`
}

// PlanRequest is the body of POST /v1/groups/{name}/plan. It describes a hypothetical change:
// the instances in Without leave, and Add new ones join.
type PlanRequest struct {
	Without Names `json:"without,omitempty"`
	Add     int   `json:"add,omitempty"`
}

// Plan is the response to POST /v1/groups/{name}/plan.
type Plan struct {
	Revision uint64    `json:"revision"`
	Age      *Duration `json:"age,omitempty"`
	// Inputs is the value of Group.Inputs on which the plan is based.
	Inputs uint64        `json:"inputs"`
	Moves  []PlannedMove `json:"moves"`
	// Loads has an entry for each member and each hypothetical instance, if the group has loads.
	Loads []PlannedLoad `json:"loads,omitempty"`
}

// PlannedLoad is the measured load of an instance now, and after all moves of a Plan.
type PlannedLoad struct {
	InstanceID string  `json:"instance_id"`
	Before     float64 `json:"before"`
	After      float64 `json:"after"`
}

// PlannedMove is one move of a Plan. From and To are instance IDs, or empty for none.
// Hypothetical instances are named new-1, new-2 and so on.
type PlannedMove struct {
	Workload string   `json:"workload"`
	From     string   `json:"from"`
	To       string   `json:"to"`
	Because  string   `json:"because"`
	Later    bool     `json:"later,omitempty"` // deferred by the limit on concurrent moves, or for a reason given in Because
	Load     *float64 `json:"load,omitempty"`  // of the workload; nil if it has not been measured
}
