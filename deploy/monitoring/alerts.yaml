# Prometheus rules for miwnode. docs/monitoring.md has a runbook entry for each alert.
#
# The label "job" identifies a cluster. Every node exports the cluster's state, so
# rules about that state aggregate by job, and ignore nodes that are not ready
# because their replica may be stale.
groups:
  - name: miwnode
    rules:
      # The jobs that scrape miwnode, including those whose targets are all down or gone.
      - record: job:miw_cluster:present
        expr: |
          group by (job) (last_over_time(miw_ready[1d]))
          or group by (job) (up{job=~"miwnode.*"})

      - record: job:miw_ready:max
        expr: max by (job) (miw_ready)

      # The list that miwnode status and the dashboard show. Each kind has one alert.
      - record: job_kind:miw_attention:max
        expr: max by (job, kind) (miw_attention and on (job, instance) miw_ready == 1)

      - record: job_key:miw_workload_held:max
        expr: max by (job, key) (miw_workload_held and on (job, instance) miw_ready == 1)

      # This count is replicated, so a new node starts with the cluster's value instead of 0.
      - record: job_schedule:miw_schedule_failures:max
        expr: |
          max by (job, schedule) (
            sum by (job, instance, schedule) (miw_schedule_outcomes_total{outcome=~"failed|lost"})
            and on (job, instance) miw_ready == 1
          )

      - alert: MiwnodeClusterDown
        expr: job:miw_cluster:present unless on (job) miw_ready
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: No node of {{ $labels.job }} can be scraped.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeclusterdown

      - alert: MiwnodeNoQuorum
        expr: max by (job) (miw_quorum_ok) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.job }} has no quorum or no leader, so its work has stopped.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodenoquorum

      # The value is the survivor's last contact with a leader.
      - alert: MiwnodeRecoveredAutomatically
        expr: |
          max by (job) (
            miw_recovery_leader_contact_timestamp_seconds
            and time() - (miw_recovery_timestamp_seconds > 0) < 3600
          )
        labels: {severity: warning}
        annotations:
          summary: >-
            Cluster {{ $labels.job }} recovered from a lost quorum, without the writes after
            {{ if $value }}{{ $value | humanizeTimestamp }}{{ else }}an unknown time{{ end }}.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnoderecoveredautomatically

      # A rolling restart of three nodes has no tolerance for most of its duration.
      - alert: MiwnodeNoFailureTolerance
        expr: |
          max by (job) (
            miw_failure_tolerance and miw_is_leader == 1 and miw_quorum_ok == 1
            and on (job, instance) sum by (job, instance) (miw_members) > 1
          ) == 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.job }} loses its quorum if one more voter fails.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodenofailuretolerance

      # A deploy also transfers leadership several times, but does not keep doing so.
      - alert: MiwnodeFrequentElections
        expr: max by (job) (miw_raft_term) - max by (job) (miw_raft_term offset 10m) >= 3
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.job }} had {{ $value }} elections in 10 minutes.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodefrequentelections

      - alert: MiwnodeNodeDown
        expr: up == 0 and on (job) miw_ready
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} of {{ $labels.job }} cannot be scraped.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodenodedown

      - alert: MiwnodeNodeNotReady
        expr: miw_ready == 0 and on (job) miw_quorum_ok == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} of {{ $labels.job }} is not ready.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodenodenotready

      # The second term finds an increment before the first scrape, which increase() misses.
      - alert: MiwnodeOverlap
        expr: |
          group by (job) (
            increase(miw_overlap_total[1h]) > 0
            or (max_over_time(miw_overlap_total[1h]) > 0
              unless last_over_time(miw_overlap_total[1d] offset 1h))
          )
        labels: {severity: critical}
        annotations:
          summary: Two runs of one key overlapped in {{ $labels.job }}.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeoverlap

      - alert: MiwnodeRivalCluster
        expr: max by (job) (miw_rival_cluster) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The nodes of {{ $labels.job }} have formed two clusters.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnoderivalcluster

      - alert: MiwnodeStateDisplaced
        expr: job_kind:miw_attention:max{kind="displaced"} > 0
        labels: {severity: warning}
        annotations:
          summary: Nodes of {{ $labels.job }} have set aside the state of a former cluster; see miwnode status.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodestatedisplaced

      - alert: MiwnodeReplicaDiverged
        expr: |
          group by (job) (
            increase(miw_replica_mismatches_total[1h]) > 0
            or (max_over_time(miw_replica_mismatches_total[1h]) > 0
              unless last_over_time(miw_replica_mismatches_total[1d] offset 1h))
          )
        labels: {severity: critical}
        annotations:
          summary: The replicas of {{ $labels.job }} differed.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodereplicadiverged

      - alert: MiwnodeRunStuck
        expr: job_kind:miw_attention:max{kind="stuck"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.job }} has {{ $value }} runs that do not stop; see miwnode status.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnoderunstuck

      # A stall leaves the list a minute into the retry, which may stall again later.
      - alert: MiwnodeRunStalled
        expr: max_over_time(job_kind:miw_attention:max{kind="stalled"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.job }} had {{ $value }} runs that stalled; see miwnode status.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnoderunstalled

      - alert: MiwnodeDeclarationRefused
        expr: job_kind:miw_attention:max{kind="refused"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.job }} refuses {{ $value }} declarations of work; see miwnode status.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodedeclarationrefused

      - alert: MiwnodeWorkUnowned
        expr: job_kind:miw_attention:max{kind="unowned"} > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.job }} has no owner for {{ $value }} keys; see miwnode status.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeworkunowned

      - alert: MiwnodeScheduleOverdue
        expr: job_kind:miw_attention:max{kind="overdue"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.job }} has {{ $value }} overdue schedules; see miwnode status.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodescheduleoverdue

      # The range covers work that runs for a few minutes between its failures.
      - alert: MiwnodeWorkFailing
        expr: max_over_time(job_kind:miw_attention:max{kind="failing"}[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.job }} has {{ $value }} keys whose work is failing; see miwnode status.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeworkfailing

      # The range covers the retry between two holds. After it, the cluster no longer suspects the workload.
      - alert: MiwnodeWorkloadHeld
        expr: max_over_time(job_key:miw_workload_held:max[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.job }} has held back workload {{ $labels.key }}, because the processes that run it keep dying.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeworkloadheld

      # The second term finds a new schedule that failed before its first scrape. It waits
      # until the rules have run for an hour, because at first every schedule looks new.
      - alert: MiwnodeScheduleFailed
        expr: |
          job_schedule:miw_schedule_failures:max > min_over_time(job_schedule:miw_schedule_failures:max[1h])
          or (
            job_schedule:miw_schedule_failures:max > 0
            unless last_over_time(job_schedule:miw_schedule_failures:max[1h] offset 1h)
            and on (job) max_over_time(job:miw_ready:max[1h] offset 1h) == 1
          )
        labels: {severity: warning}
        annotations:
          summary: A run of schedule {{ $labels.schedule }} in {{ $labels.job }} failed or was lost.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeschedulefailed

      # An override is deliberate at first, and forgotten later.
      - alert: MiwnodeWorkerOverridden
        expr: job_kind:miw_attention:max{kind="overridden"} > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.job }} has {{ $value }} workers whose reloaded settings differ from the declared ones; see miwnode status.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeworkeroverridden

      - alert: MiwnodeClockWrong
        expr: abs(miw_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of node {{ $labels.node_id }} in {{ $labels.job }} is off by {{ $value | humanizeDuration }}.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeclockwrong

      - alert: MiwnodeStateBudgetNearlyFull
        expr: |
          max by (job, budget) (
            miw_state_budget_used_bytes / miw_state_budget_bytes and on (job, instance) miw_ready == 1
          ) >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The state of {{ $labels.job }} uses {{ $value | humanizePercentage }} of its {{ $labels.budget }} budget.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodestatebudgetnearlyfull

      - alert: MiwnodeShortOfCPU
        expr: max_over_time(miw_scheduling_delay_seconds[5m]) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Goroutines on node {{ $labels.instance }} of {{ $labels.job }} wait {{ $value | humanizeDuration }} for a CPU.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeshortofcpu

      - alert: MiwnodeAPIOverloaded
        expr: miw_api_overloaded == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} of {{ $labels.job }} refuses new client sessions.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeapioverloaded

      - alert: MiwnodeDiskSlow
        expr: max_over_time(miw_disk_write_pending_seconds[5m]) > 0.25 unless max_over_time(miw_scheduling_delay_seconds[5m]) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Raft writes on node {{ $labels.instance }} of {{ $labels.job }} take {{ $value | humanizeDuration }}.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodediskslow

      - alert: MiwnodeDiskSpaceLow
        expr: miw_disk_free_bytes < 2^30 and miw_disk_free_bytes < miw_disk_size_bytes / 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} of {{ $labels.job }} has {{ $value | humanize1024 }}B of disk space left.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodediskspacelow

      - alert: MiwnodeSnapshotFailed
        expr: |
          increase(miw_snapshot_failures_total[1h]) > 0
          or (max_over_time(miw_snapshot_failures_total[1h]) > 0
            unless last_over_time(miw_snapshot_failures_total[1d] offset 1h))
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} of {{ $labels.job }} could not write a snapshot, or lost one.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodesnapshotfailed

      - alert: MiwnodeCertificateExpiring
        expr: min by (job, certificate) (miw_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The first {{ $labels.certificate }} certificate of {{ $labels.job }} expires in {{ $value | humanizeDuration }}.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodecertificateexpiring

      - alert: MiwnodeReloadFailed
        expr: count by (job) (miw_config_reload_failed == 1 or miw_credentials_reload_failed == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A file was rejected on {{ $value }} nodes of {{ $labels.job }}. Correct it before they restart.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodereloadfailed

      # Sends to a member that is down fail too, and other alerts report that. The reset
      # of a counter reveals a restart that was too short for a scrape to see.
      - alert: MiwnodeGossipSendsFailing
        expr: |
          sum by (job, kind) (increase(miw_gossip_send_failures_total[5m])) > 0
          unless on (job) (
            max by (job) (miw_members{state=~"suspect|dead|left"} and on (job, instance) miw_is_leader == 1) > 0
            or max by (job) (miw_quorum_ok) == 0
            or max by (job) (resets(miw_renew_latency_seconds_count[5m])) > 0
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Nodes of {{ $labels.job }} keep failing to send gossip {{ $labels.kind }}s.
          runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodegossipsendsfailing
