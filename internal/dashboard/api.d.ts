// The parts of the API's responses that the dashboard reads. api/openapi.yaml defines them.
declare namespace API {
  interface Page { revision: number; next?: string }
  interface Access { role: string; sign_in?: string }
  interface Status {
    node_id: string; leader_id: string; term: number; version: number; age?: string;
    ready: boolean; ready_reason?: string; warnings: string[]; grant_bar?: string; grant_bar_reason?: string; rollback?: string;
    quorum: { voters: number; alive: number; ok: boolean; failure_tolerance: number };
    recovery_wait?: string; last_recovery?: { at: string; node_id: string; last_leader_contact?: string };
    attention?: AttentionItem[]; attention_counts?: Record<string, number>; attention_total?: number;
    paused_singletons?: PausedSingleton[];
  }
  interface AttentionItem { kind: string; key: string; name?: string; detail: string; since: string }
  interface Member {
    node_id: string; addr: string; zone: string; voter: boolean; leader: boolean; gossip: string; version: number;
    labels: Record<string, string>; last_contact?: string; lag?: number; release?: string; certificate_expires_at?: string; certificate_expiring?: boolean;
  }
  /** Anything that identifies the owner of a lease. */
  interface Owner { instance_id?: string; node_id?: string; name?: string }
  interface Mark { at: string; reason?: string; by?: string; expires_in?: string }
  interface PausedSingleton extends Mark { key: string }
  interface Instance extends Owner {
    instance_id: string; joined_at: string; draining: boolean; cordoned: boolean; drain?: Mark; cordon?: Mark;
    zone: string; labels: Record<string, string>; leases: number; work: number;
  }
  interface Stuck { at: string; detail?: string }
  interface Lease {
    key: string; token: number; state: string; holder?: Owner; acquired_at?: string; ttl?: string; min_hold?: string;
    group?: string; stuck?: Stuck; successor?: string; by?: string; reason?: string; waiters: number; limit?: number; singleton?: boolean;
  }
  interface Grant extends Owner {
    key: string; token: number; granted_at: string; ended_at?: string; ended_revision?: number; end_reason?: string; by?: string; reason?: string;
    gap?: string; former_token?: number; downtime?: string; downtime_kind?: string;
  }
  interface History extends Page { entries: Grant[] }
  interface Event extends Owner {
    revision: number; position: number; type: string; at: string; key?: string; token?: number; to?: string;
    reason?: string; by?: string; detail?: string; term?: number; version?: number; certain?: string; error?: WorkerError;
  }
  interface Events extends Page { events: Event[] }
  interface GroupMember extends Owner {
    instance_id: string; zone: string; capacity?: number; draining: boolean; cordoned: boolean; workloads: number; load?: number;
  }
  interface Workload {
    key: string; display_name?: string; weight: number; load?: number; labels?: Record<string, string>; status: string;
    owner?: string; node_id?: string; name?: string; token?: number; since?: string; successor?: string;
    pin?: Mark & Owner; pause?: Mark; stuck?: Stuck; failure?: { count: number; error: string; at: string };
  }
  interface Group {
    name: string; assigner: string; rebalance: string; planner?: string; counts: Record<string, number>;
    members: GroupMember[]; workloads: Workload[];
  }
  interface Why { group?: string; because: string[]; instances: { instance_id: string; can: boolean; because: string }[] }
  interface Move { workload: string; from: string; to: string; because: string }
  interface WorkerError { type: string; message: string }
  interface Code { source: string; sha256?: string; size?: number; by?: string; at?: string }
  interface Worker extends Owner {
    worker_id: string; name: string; runtime: string; source: string; sha256?: string; size?: number;
    state: string; start_requested: boolean; keeps_running?: boolean;
    error?: WorkerError; failing?: { count: number; error: WorkerError }; pause?: Mark; lacks?: string; next?: Code; restart: string;
    args?: string[]; env?: Record<string, string>; declared?: boolean; overrides?: string[]; redacted?: boolean; tags: Record<string, string>;
    changed_at: string; etag: number; history: Code[];
  }
  interface LogLine { at: string; node_id: string; stream: string; text: string }
  interface WorkerLogs { lines: LogLine[]; missing?: string[] }
  interface Run extends Owner {
    at: string; ended_at?: string; token?: number; outcome: string; detail?: string; due?: string; attempt?: number; manual?: boolean; skipped?: number;
  }
  interface Schedule {
    name: string; expression: string; zone: string; status: string; owner?: string; node_id?: string; pause?: Mark;
    triggered_at?: string; triggered_due?: string; retry_at?: string; next_due?: string; last_run?: Run; last_outcome?: Run;
    last_success_at?: string; counts: Record<string, number>;
  }
  interface Job { key: string; recent: Run[] }
}
