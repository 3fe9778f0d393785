# Run with: promtool test rules alerts_test.yaml
#
# Each check lists every firing alert, so it also shows that the others are silent.
# Samples are one minute apart.
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: a rolling restart of three nodes
    interval: 1m
    input_series:
      - {series: 'up{job="a", instance="1"}', values: 1x9 0x1 1x60}
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x8 0 stale _ 0 1x60}
      - {series: 'miw_quorum_ok{job="a", instance="1"}', values: 1x9 stale _ 0 1x60}
      - {series: 'up{job="a", instance="2"}', values: 1x13 0x1 1x60}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x12 0 stale _ 0 1x60}
      - {series: 'miw_quorum_ok{job="a", instance="2"}', values: 1x13 stale _ 0 1x60}
      - {series: 'up{job="a", instance="3"}', values: 1x17 0x1 1x60}
      - {series: 'miw_ready{job="a", instance="3"}', values: 1x16 0 stale _ 0 1x60}
      - {series: 'miw_quorum_ok{job="a", instance="3"}', values: 1x17 stale _ 0 1x60}
      - {series: 'miw_is_leader{job="a", instance="1"}', values: 1x9 stale _ 0x4 1x60}
      - {series: 'miw_is_leader{job="a", instance="2"}', values: 0x9 1x3 stale _ 0x60}
      - {series: 'miw_is_leader{job="a", instance="3"}', values: 0x13 1x2 0 stale _ 0x60}
      - {series: 'miw_failure_tolerance{job="a", instance="1"}', values: 1x9 0x11 1x60}
      - {series: 'miw_failure_tolerance{job="a", instance="2"}', values: 1x9 0x11 1x60}
      - {series: 'miw_failure_tolerance{job="a", instance="3"}', values: 1x9 0x11 1x60}
      - {series: 'miw_members{job="a", instance="1", state="alive"}', values: 3x9 2x11 3x60}
      - {series: 'miw_members{job="a", instance="2", state="alive"}', values: 3x9 2x11 3x60}
      - {series: 'miw_members{job="a", instance="3", state="alive"}', values: 3x9 2x11 3x60}
      - {series: 'miw_raft_term{job="a", instance="3"}', values: 2x9 3x3 4x2 5 stale _ 5x60}
      - {series: 'miw_attention{job="a", instance="3", kind="unowned"}', values: 0x9 4 4 0 0 4 4 0 0 stale _ 9 0x60}
      - {series: 'miw_gossip_send_failures_total{job="a", instance="3", kind="stream"}', values: 0x9 9+9x7 stale _ 0x60}
      - {series: 'miw_schedule_outcomes_total{job="a", instance="1", schedule="s", outcome="failed"}', values: 7x9 stale _ 0 7x60}
      - {series: 'miw_schedule_outcomes_total{job="a", instance="2", schedule="s", outcome="failed"}', values: 7x13 stale _ 0 7x60}
      - {series: 'miw_attention{job="a", instance="2", kind="stuck"}', values: 0x12 1 stale _ 0x60}
    promql_expr_test:
      - {eval_time: 70m, expr: 'max_over_time(ALERTS{alertstate="firing"}[70m])', exp_samples: []}

  - name: a restart of a cluster of one node
    interval: 1m
    input_series:
      - {series: 'up{job="a", instance="1"}', values: 1x9 0x1 1x60}
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x9 stale _ 0 1x60}
      - {series: 'miw_quorum_ok{job="a", instance="1"}', values: 1x9 stale _ 0 1x60}
      - {series: 'miw_is_leader{job="a", instance="1"}', values: 1x9 stale _ 0 1x60}
      - {series: 'miw_failure_tolerance{job="a", instance="1"}', values: 0x70}
      - {series: 'miw_members{job="a", instance="1", state="alive"}', values: 1x70}
      - {series: 'miw_schedule_outcomes_total{job="a", instance="1", schedule="s", outcome="failed"}', values: 7x9 stale _ 0 7x60}
    promql_expr_test:
      - {eval_time: 70m, expr: 'max_over_time(ALERTS{alertstate="firing"}[70m])', exp_samples: []}

  - name: every node is down, has left discovery or was never reached
    interval: 1m
    input_series:
      - {series: 'up{job="a", instance="1"}', values: 1x4 0x90}
      - {series: 'up{job="a", instance="2"}', values: 1x4 0x90}
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x4 stale}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x4 stale}
      - {series: 'miw_ready{job="b", instance="1"}', values: 1x4 stale}
      - {series: 'up{job="miwnode-c", instance="1"}', values: _x5 0x90}
      - {series: 'up{job="unrelated", instance="1"}', values: 0x90}
      - {series: 'miw_ready{job="healthy", instance="1"}', values: 1x180}
    promql_expr_test:
      - {eval_time: 7m, expr: &firing 'sum without (alertstate) (ALERTS{alertstate="firing"})', exp_samples: []}
      - eval_time: 90m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeClusterDown", severity="critical", job="a"}', value: 1}
          - {labels: '{alertname="MiwnodeClusterDown", severity="critical", job="b"}', value: 1}
          - {labels: '{alertname="MiwnodeClusterDown", severity="critical", job="miwnode-c"}', value: 1}

  - name: one cluster loses its quorum, and one node of another is cut off
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x4 0x30}
      - {series: 'miw_quorum_ok{job="a", instance="1"}', values: 1x4 0x30}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x4 0x30}
      - {series: 'miw_quorum_ok{job="a", instance="2"}', values: 1x4 0x30}
      - {series: 'miw_ready{job="b", instance="1"}', values: 1x4 0x30}
      - {series: 'miw_quorum_ok{job="b", instance="1"}', values: 1x4 0x30}
      - {series: 'miw_ready{job="b", instance="2"}', values: 1x35}
      - {series: 'miw_quorum_ok{job="b", instance="2"}', values: 1x35}
    promql_expr_test:
      - {eval_time: 6m, expr: *firing, exp_samples: []}
      - eval_time: 7m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeNoQuorum", severity="critical", job="a"}', value: 1}
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeNoQuorum", severity="critical", job="a"}', value: 1}
          - {labels: '{alertname="MiwnodeNodeNotReady", severity="warning", job="b", instance="1"}', value: 1}
    alert_rule_test:
      - eval_time: 7m
        alertname: MiwnodeNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, job: a}
            exp_annotations:
              summary: Cluster a has no quorum or no leader, so its work has stopped.
              runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodenoquorum

  - name: one node refuses sessions briefly, and another for long
    interval: 1m
    input_series:
      - {series: 'miw_api_overloaded{job="a", instance="1"}', values: 0x3 1x2}
      - {series: 'miw_api_overloaded{job="a", instance="2"}', values: 1x6}
    promql_expr_test:
      - {eval_time: 4m, expr: *firing, exp_samples: []}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeAPIOverloaded", severity="warning", job="a", instance="2"}', value: 1}

  - name: one of three nodes stays down
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x180}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x180}
      - {series: 'up{job="a", instance="3"}', values: 1x4 0x40}
      - {series: 'up{job="unrelated", instance="1"}', values: 0x45}
      - {series: 'miw_is_leader{job="a", instance="1"}', values: 1x45}
      - {series: 'miw_is_leader{job="a", instance="2"}', values: 0x45}
      - {series: 'miw_quorum_ok{job="a", instance="1"}', values: 1x45}
      - {series: 'miw_quorum_ok{job="a", instance="2"}', values: 1x45}
      - {series: 'miw_failure_tolerance{job="a", instance="1"}', values: 1x4 0x40}
      - {series: 'miw_failure_tolerance{job="a", instance="2"}', values: 1x4 0x40}
      - {series: 'miw_members{job="a", instance="1", state="alive"}', values: 3x4 2x40}
      - {series: 'miw_members{job="a", instance="2", state="alive"}', values: 3x4 2x40}
      - {series: 'miw_members{job="a", instance="1", state="dead"}', values: 0x4 1x40}
      - {series: 'miw_members{job="a", instance="2", state="dead"}', values: 0x4 1x40}
      - {series: 'miw_gossip_send_failures_total{job="a", instance="1", kind="stream"}', values: 0x4 4+4x40}
      - {series: 'miw_gossip_send_failures_total{job="a", instance="2", kind="stream"}', values: 0x4 4+4x40}
    promql_expr_test:
      - {eval_time: 14m, expr: *firing, exp_samples: []}
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeNodeDown", severity="warning", job="a", instance="3"}', value: 1}
      - eval_time: 40m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeNodeDown", severity="warning", job="a", instance="3"}', value: 1}
          - {labels: '{alertname="MiwnodeNoFailureTolerance", severity="warning", job="a"}', value: 1}

  - name: elections continue in one cluster, and stop in another
    interval: 1m
    input_series:
      - {series: 'miw_raft_term{job="a", instance="1"}', values: 2x10 3+1x40}
      - {series: 'miw_raft_term{job="a", instance="2"}', values: 2x10 3+1x40}
      - {series: 'miw_raft_term{job="b", instance="1"}', values: 90x10 91+1x7 98x40}
    promql_expr_test:
      - {eval_time: 32m, expr: *firing, exp_samples: []}
      - eval_time: 33m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeFrequentElections", severity="warning", job="a"}', value: 1}

  - name: an overlap after the first scrape (a), before it (b), and just before an exit (c)
    interval: 1m
    input_series:
      - {series: 'miw_overlap_total{job="a", instance="1"}', values: 0x69 1x20 stale _x5 1x100}
      - {series: 'miw_overlap_total{job="a", instance="2"}', values: 0x69 1x120}
      - {series: 'miw_overlap_total{job="b", instance="1"}', values: _x70 1x120}
      - {series: 'miw_overlap_total{job="c", instance="1"}', values: _x70 1 stale}
      - {series: 'miw_overlap_total{job="healthy", instance="1"}', values: 0x190}
    promql_expr_test:
      - {eval_time: 69m, expr: *firing, exp_samples: []}
      - eval_time: 70m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeOverlap", severity="critical", job="a"}', value: 1}
          - {labels: '{alertname="MiwnodeOverlap", severity="critical", job="b"}', value: 1}
          - {labels: '{alertname="MiwnodeOverlap", severity="critical", job="c"}', value: 1}
      - eval_time: 100m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeOverlap", severity="critical", job="a"}', value: 1}
          - {labels: '{alertname="MiwnodeOverlap", severity="critical", job="b"}', value: 1}
          - {labels: '{alertname="MiwnodeOverlap", severity="critical", job="c"}', value: 1}
      - {eval_time: 132m, expr: *firing, exp_samples: []}
      - {eval_time: 153m, expr: *firing, exp_samples: []}

  - name: a split that needs an operator (a), and one that ends by itself (b)
    interval: 1m
    input_series:
      - {series: 'miw_rival_cluster{job="a", instance="1"}', values: 0x9 1x9 0x20}
      - {series: 'miw_rival_cluster{job="a", instance="2"}', values: 0x9 1x14 0x15}
      - {series: 'miw_rival_cluster{job="b", instance="1"}', values: 0x9 1x1 0x28}
    promql_expr_test:
      - {eval_time: 11m, expr: *firing, exp_samples: []}
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeRivalCluster", severity="critical", job="a"}', value: 1}
      - eval_time: 24m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeRivalCluster", severity="critical", job="a"}', value: 1}
      - {eval_time: 25m, expr: *firing, exp_samples: []}

  - name: a mismatch after the first scrape (a), before it (b), and just before an exit (c)
    interval: 1m
    input_series:
      - {series: 'miw_replica_mismatches_total{job="a", instance="1"}', values: 0x69 1x20 stale _x5 1x100}
      - {series: 'miw_replica_mismatches_total{job="a", instance="2"}', values: 0x69 1x120}
      - {series: 'miw_replica_mismatches_total{job="b", instance="1"}', values: _x70 1x120}
      - {series: 'miw_replica_mismatches_total{job="c", instance="1"}', values: _x70 1 stale}
      - {series: 'miw_replica_mismatches_total{job="healthy", instance="1"}', values: 0x190}
    promql_expr_test:
      - {eval_time: 69m, expr: *firing, exp_samples: []}
      - eval_time: 70m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeReplicaDiverged", severity="critical", job="a"}', value: 1}
          - {labels: '{alertname="MiwnodeReplicaDiverged", severity="critical", job="b"}', value: 1}
          - {labels: '{alertname="MiwnodeReplicaDiverged", severity="critical", job="c"}', value: 1}
      - eval_time: 100m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeReplicaDiverged", severity="critical", job="a"}', value: 1}
          - {labels: '{alertname="MiwnodeReplicaDiverged", severity="critical", job="b"}', value: 1}
          - {labels: '{alertname="MiwnodeReplicaDiverged", severity="critical", job="c"}', value: 1}
      - {eval_time: 132m, expr: *firing, exp_samples: []}
      - {eval_time: 153m, expr: *firing, exp_samples: []}

  - name: a snapshot failure after the first scrape (a), before it (b), and just before an exit (c)
    interval: 1m
    input_series:
      - {series: 'miw_snapshot_failures_total{job="a", instance="1"}', values: 0x69 1x20 stale _x5 1x100}
      - {series: 'miw_snapshot_failures_total{job="a", instance="2"}', values: 0x190}
      - {series: 'miw_snapshot_failures_total{job="b", instance="1"}', values: _x70 1x120}
      - {series: 'miw_snapshot_failures_total{job="c", instance="1"}', values: _x70 1 stale}
      - {series: 'miw_snapshot_failures_total{job="healthy", instance="1"}', values: 0x190}
    promql_expr_test:
      - {eval_time: 69m, expr: *firing, exp_samples: []}
      - eval_time: 70m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeSnapshotFailed", severity="warning", job="a", instance="1"}', value: 1}
          - {labels: '{alertname="MiwnodeSnapshotFailed", severity="warning", job="b", instance="1"}', value: 1}
          - {labels: '{alertname="MiwnodeSnapshotFailed", severity="warning", job="c", instance="1"}', value: 1}
      - eval_time: 100m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeSnapshotFailed", severity="warning", job="a", instance="1"}', value: 1}
          - {labels: '{alertname="MiwnodeSnapshotFailed", severity="warning", job="b", instance="1"}', value: 1}
          - {labels: '{alertname="MiwnodeSnapshotFailed", severity="warning", job="c", instance="1"}', value: 1}
      - {eval_time: 132m, expr: *firing, exp_samples: []}
      - {eval_time: 153m, expr: *firing, exp_samples: []}

  # In the next six tests, b has a stale replica and at most a brief problem.
  - name: a run stays stuck
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x60}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x60}
      - {series: 'miw_ready{job="b", instance="1"}', values: 0x60}
      - {series: 'miw_ready{job="b", instance="2"}', values: 1x60}
      - {series: 'miw_attention{job="a", instance="1", kind="stuck"}', values: 0 2x19 0x30}
      - {series: 'miw_attention{job="a", instance="2", kind="stuck"}', values: 0 2x19 0x30}
      - {series: 'miw_attention{job="b", instance="1", kind="stuck"}', values: 1x60}
      - {series: 'miw_attention{job="b", instance="2", kind="stuck"}', values: 0 1x2 0x50}
    promql_expr_test:
      - {eval_time: 5m, expr: *firing, exp_samples: []}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeRunStuck", severity="warning", job="a", kind="stuck"}', value: 1}
      - {eval_time: 21m, expr: *firing, exp_samples: []}

  - name: a run stalls once
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x60}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x60}
      - {series: 'miw_ready{job="b", instance="1"}', values: 0x60}
      - {series: 'miw_ready{job="b", instance="2"}', values: 1x60}
      - {series: 'miw_attention{job="a", instance="1", kind="stalled"}', values: 0 1 0x50}
      - {series: 'miw_attention{job="a", instance="2", kind="stalled"}', values: 0 1 0x50}
      - {series: 'miw_attention{job="b", instance="1", kind="stalled"}', values: 1x60}
      - {series: 'miw_attention{job="b", instance="2", kind="stalled"}', values: 0x50}
    promql_expr_test:
      - {eval_time: 0m, expr: *firing, exp_samples: []}
      - eval_time: 1m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeRunStalled", severity="warning", job="a", kind="stalled"}', value: 1}
      - {eval_time: 17m, expr: *firing, exp_samples: []}

  - name: a declaration is refused
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x60}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x60}
      - {series: 'miw_ready{job="b", instance="1"}', values: 0x60}
      - {series: 'miw_ready{job="b", instance="2"}', values: 1x60}
      - {series: 'miw_attention{job="a", instance="1", kind="refused"}', values: 0 2x19 0x30}
      - {series: 'miw_attention{job="a", instance="2", kind="refused"}', values: 0 2x19 0x30}
      - {series: 'miw_attention{job="b", instance="1", kind="refused"}', values: 1x60}
      - {series: 'miw_attention{job="b", instance="2", kind="refused"}', values: 0 1x2 0x50}
    promql_expr_test:
      - {eval_time: 5m, expr: *firing, exp_samples: []}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeDeclarationRefused", severity="critical", job="a", kind="refused"}', value: 1}
      - {eval_time: 21m, expr: *firing, exp_samples: []}

  - name: work has no owner
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x60}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x60}
      - {series: 'miw_ready{job="b", instance="1"}', values: 0x60}
      - {series: 'miw_ready{job="b", instance="2"}', values: 1x60}
      - {series: 'miw_attention{job="a", instance="1", kind="unowned"}', values: 0 2x19 0x30}
      - {series: 'miw_attention{job="a", instance="2", kind="unowned"}', values: 0 2x19 0x30}
      - {series: 'miw_attention{job="b", instance="1", kind="unowned"}', values: 1x60}
      - {series: 'miw_attention{job="b", instance="2", kind="unowned"}', values: 0 1x2 0x50}
    promql_expr_test:
      - {eval_time: 10m, expr: *firing, exp_samples: []}
      - eval_time: 11m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeWorkUnowned", severity="critical", job="a", kind="unowned"}', value: 1}
      - {eval_time: 21m, expr: *firing, exp_samples: []}

  - name: a run holds up its schedule
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x60}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x60}
      - {series: 'miw_ready{job="b", instance="1"}', values: 0x60}
      - {series: 'miw_ready{job="b", instance="2"}', values: 1x60}
      - {series: 'miw_attention{job="a", instance="1", kind="overdue"}', values: 0 2x19 0x30}
      - {series: 'miw_attention{job="a", instance="2", kind="overdue"}', values: 0 2x19 0x30}
      - {series: 'miw_attention{job="b", instance="1", kind="overdue"}', values: 1x60}
      - {series: 'miw_attention{job="b", instance="2", kind="overdue"}', values: 0 1x2 0x50}
    promql_expr_test:
      - {eval_time: 15m, expr: *firing, exp_samples: []}
      - eval_time: 16m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeScheduleOverdue", severity="warning", job="a", kind="overdue"}', value: 1}
      - {eval_time: 21m, expr: *firing, exp_samples: []}

  - name: state is set aside
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x60}
      - {series: 'miw_attention{job="a", instance="1", kind="displaced"}', values: 0x4 1x9 0x30}
    promql_expr_test:
      - {eval_time: 4m, expr: *firing, exp_samples: []}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeStateDisplaced", severity="warning", job="a", kind="displaced"}', value: 1}
      - {eval_time: 16m, expr: *firing, exp_samples: []}

  - name: a reloaded setting stays for a day
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x1500}
      - {series: 'miw_attention{job="a", instance="1", kind="overridden"}', values: 1x1500}
    promql_expr_test:
      - {eval_time: 23h, expr: *firing, exp_samples: []}
      - eval_time: 24h10m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeWorkerOverridden", severity="warning", job="a", kind="overridden"}', value: 1}

  - name: work fails every four minutes
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x60}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x60}
      - {series: 'miw_ready{job="b", instance="1"}', values: 0x60}
      - {series: 'miw_ready{job="b", instance="2"}', values: 1x60}
      - {series: 'miw_attention{job="a", instance="1", kind="failing"}', values: 0 1 0x2 1 0x2 1 0x2 1 0x2 1 0x30}
      - {series: 'miw_attention{job="a", instance="2", kind="failing"}', values: 0 1 0x2 1 0x2 1 0x2 1 0x2 1 0x30}
      - {series: 'miw_attention{job="b", instance="1", kind="failing"}', values: 1x60}
      - {series: 'miw_attention{job="b", instance="2", kind="failing"}', values: 0 1x2 0x50}
    promql_expr_test:
      - {eval_time: 15m, expr: *firing, exp_samples: []}
      - eval_time: 16m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeWorkFailing", severity="warning", job="a", kind="failing"}', value: 1}
      - {eval_time: 23m, expr: *firing, exp_samples: []}

  - name: a workload is held twice, and a node that is not ready has a stale hold
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x60}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x60}
      - {series: 'miw_ready{job="a", instance="3"}', values: 0x60}
      - {series: 'miw_workload_held{job="a", instance="1", key="tenants/acme"}', values: _x5 1 stale _x3 1x3 stale}
      - {series: 'miw_workload_held{job="a", instance="2", key="tenants/acme"}', values: _x5 1 stale _x3 1x3 stale}
      - {series: 'miw_workload_held{job="a", instance="3", key="tenants/old"}', values: 1x60}
      - {series: 'miw_attention{job="a", instance="1", kind="held"}', values: 0x4 1 0x3 1x3 0x40}
    promql_expr_test:
      - {eval_time: 4m, expr: *firing, exp_samples: []}
      - eval_time: 5m
        expr: *firing
        exp_samples: &held
          - {labels: '{alertname="MiwnodeWorkloadHeld", severity="warning", job="a", key="tenants/acme"}', value: 1}
      - {eval_time: 9m, expr: *firing, exp_samples: *held}
      - {eval_time: 22m, expr: *firing, exp_samples: *held}
      - {eval_time: 24m, expr: *firing, exp_samples: []}
    alert_rule_test:
      - eval_time: 5m
        alertname: MiwnodeWorkloadHeld
        exp_alerts:
          - exp_labels: {severity: warning, job: a, key: tenants/acme}
            exp_annotations:
              summary: Cluster a has held back workload tenants/acme, because the processes that run it keep dying.
              runbook_url: https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnodeworkloadheld

  - name: schedules fail for the first time, and a node joins with the old count
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x180}
      - {series: 'miw_ready{job="a", instance="2"}', values: 1x180}
      - {series: 'miw_ready{job="a", instance="3"}', values: _x65 1x120}
      - {series: 'miw_schedule_outcomes_total{job="a", instance="1", schedule="first", outcome="failed"}', values: 0x69 1x110}
      - {series: 'miw_schedule_outcomes_total{job="a", instance="2", schedule="first", outcome="failed"}', values: 0x69 1x110}
      - {series: 'miw_schedule_outcomes_total{job="a", instance="1", schedule="new", outcome="lost"}', values: _x70 1x110}
      - {series: 'miw_schedule_outcomes_total{job="a", instance="1", schedule="old", outcome="failed"}', values: 7x180}
      - {series: 'miw_schedule_outcomes_total{job="a", instance="3", schedule="old", outcome="failed"}', values: _x65 7x120}
      - {series: 'miw_schedule_outcomes_total{job="a", instance="1", schedule="old", outcome="skipped"}', values: 0+1x180}
    promql_expr_test:
      - {eval_time: 69m, expr: 'max_over_time(ALERTS{alertstate="firing"}[69m])', exp_samples: []}
      - {eval_time: 69m, expr: *firing, exp_samples: []}
      - eval_time: 70m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeScheduleFailed", severity="warning", job="a", schedule="first"}', value: 1}
          - {labels: '{alertname="MiwnodeScheduleFailed", severity="warning", job="a", schedule="new"}', value: 1}
      - {eval_time: 131m, expr: *firing, exp_samples: []}

  - name: one clock is two hours behind
    interval: 1m
    input_series:
      - {series: 'miw_clock_offset_seconds{job="a", instance="1", node_id="n1"}', values: 0 -7200x9}
      - {series: 'miw_clock_offset_seconds{job="a", instance="2", node_id="n2"}', values: 0.2x10}
    promql_expr_test:
      - {eval_time: 5m, expr: *firing, exp_samples: []}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeClockWrong", severity="warning", job="a", instance="1", node_id="n1"}', value: 1}

  - name: clients fill their budget, but not the whole state
    interval: 1m
    input_series:
      - {series: 'miw_ready{job="a", instance="1"}', values: 1x10}
      - {series: 'miw_state_budget_used_bytes{job="a", instance="1", budget="client"}', values: 89 95x9}
      - {series: 'miw_state_budget_bytes{job="a", instance="1", budget="client"}', values: 100x10}
      - {series: 'miw_state_budget_used_bytes{job="a", instance="1", budget="total"}', values: 89 95x9}
      - {series: 'miw_state_budget_bytes{job="a", instance="1", budget="total"}', values: 200x10}
    promql_expr_test:
      - {eval_time: 5m, expr: *firing, exp_samples: []}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeStateBudgetNearlyFull", severity="warning", job="a", budget="client"}', value: 1}

  - name: one node stays short of CPU, which delays its writes, and another is busy once
    interval: 1m
    input_series:
      - {series: 'miw_scheduling_delay_seconds{job="a", instance="1"}', values: 0 0.6x12}
      - {series: 'miw_disk_write_pending_seconds{job="a", instance="1"}', values: 0 0.6x12}
      - {series: 'miw_scheduling_delay_seconds{job="a", instance="2"}', values: 0 2 0x11}
    promql_expr_test:
      - {eval_time: 10m, expr: *firing, exp_samples: []}
      - eval_time: 11m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeShortOfCPU", severity="warning", job="a", instance="1"}', value: 1}

  - name: one disk stays slow, and another stalls once
    interval: 1m
    input_series:
      - {series: 'miw_disk_write_pending_seconds{job="a", instance="1"}', values: 0 0.4 0 0 0.9 0 0 0.3 0 0 0.5 0 0}
      - {series: 'miw_disk_write_pending_seconds{job="a", instance="2"}', values: 0 3 0x11}
    promql_expr_test:
      - {eval_time: 10m, expr: *firing, exp_samples: []}
      - eval_time: 11m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeDiskSlow", severity="warning", job="a", instance="1"}', value: 1}

  - name: a disk fills up; others are small, large or of unknown size
    interval: 1m
    input_series:
      - {series: 'miw_disk_free_bytes{job="a", instance="1"}', values: 5e9 5e8x9}
      - {series: 'miw_disk_size_bytes{job="a", instance="1"}', values: 1e10x10}
      - {series: 'miw_disk_free_bytes{job="a", instance="2"}', values: 9e8x10}
      - {series: 'miw_disk_size_bytes{job="a", instance="2"}', values: 1e9x10}
      - {series: 'miw_disk_free_bytes{job="a", instance="3"}', values: 5e10x10}
      - {series: 'miw_disk_size_bytes{job="a", instance="3"}', values: 1e12x10}
      - {series: 'miw_disk_free_bytes{job="a", instance="4"}', values: 0x10}
      - {series: 'miw_disk_size_bytes{job="a", instance="4"}', values: 0x10}
    promql_expr_test:
      - {eval_time: 5m, expr: *firing, exp_samples: []}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeDiskSpaceLow", severity="warning", job="a", instance="1"}', value: 1}

  - name: the issuer of two nodes expires in 14 days and 5 minutes
    interval: 1m
    input_series:
      - {series: 'miw_certificate_expiry_timestamp_seconds{job="a", instance="1", certificate="issuer"}', values: 1209900x30}
      - {series: 'miw_certificate_expiry_timestamp_seconds{job="a", instance="1", certificate="node"}', values: 9e6x30}
      - {series: 'miw_certificate_expiry_timestamp_seconds{job="a", instance="2", certificate="issuer"}', values: 1209900x30}
      - {series: 'miw_certificate_expiry_timestamp_seconds{job="a", instance="2", certificate="node"}', values: 9e6x30}
    promql_expr_test:
      - {eval_time: 20m, expr: *firing, exp_samples: []}
      - eval_time: 21m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeCertificateExpiring", severity="warning", job="a", certificate="issuer"}', value: 1}

  - name: invalid files remain in a and b, and are corrected in c
    interval: 1m
    input_series:
      - {series: 'miw_config_reload_failed{job="a", instance="1"}', values: 0 1x9}
      - {series: 'miw_config_reload_failed{job="a", instance="2"}', values: 0 1x9}
      - {series: 'miw_config_reload_failed{job="b", instance="1"}', values: 0x10}
      - {series: 'miw_credentials_reload_failed{job="b", instance="1"}', values: 0 1x9}
      - {series: 'miw_credentials_reload_failed{job="c", instance="1"}', values: 0 1 1 0x9}
    promql_expr_test:
      - {eval_time: 5m, expr: *firing, exp_samples: []}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeReloadFailed", severity="warning", job="a"}', value: 1}
          - {labels: '{alertname="MiwnodeReloadFailed", severity="warning", job="b"}', value: 1}

  - name: gossip keeps failing although every member is alive
    interval: 1m
    input_series:
      - {series: 'miw_gossip_send_failures_total{job="a", instance="1", kind="packet"}', values: 0+9x30}
      - {series: 'miw_gossip_send_failures_total{job="a", instance="2", kind="packet"}', values: 0+9x30}
      - {series: 'miw_gossip_send_failures_total{job="a", instance="1", kind="stream"}', values: 0 3x30}
      - {series: 'miw_is_leader{job="a", instance="1"}', values: 1x30}
      - {series: 'miw_members{job="a", instance="1", state="dead"}', values: 0x30}
      - {series: 'miw_is_leader{job="b", instance="1"}', values: 1x30}
      - {series: 'miw_members{job="b", instance="1", state="dead"}', values: 1x30}
      - {series: 'miw_gossip_send_failures_total{job="b", instance="1", kind="stream"}', values: 0+4x30}
    promql_expr_test:
      - {eval_time: 15m, expr: *firing, exp_samples: []}
      - eval_time: 16m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeGossipSendsFailing", severity="warning", job="a", kind="packet"}', value: 1}

  - name: an automatic recovery, whose survivor is replaced later
    interval: 1m
    input_series:
      - {series: 'miw_recovery_timestamp_seconds{job="a", instance="1"}', values: 0x9 590x9 stale}
      - {series: 'miw_recovery_leader_contact_timestamp_seconds{job="a", instance="1"}', values: 0x9 520x9 stale}
      - {series: 'miw_recovery_timestamp_seconds{job="a", instance="2"}', values: _x15 590x70}
      - {series: 'miw_recovery_leader_contact_timestamp_seconds{job="a", instance="2"}', values: _x15 520x70}
      - {series: 'miw_recovery_timestamp_seconds{job="b", instance="1"}', values: 0x9 590x9 stale}
      - {series: 'miw_recovery_leader_contact_timestamp_seconds{job="b", instance="1"}', values: 0x19 stale}
    promql_expr_test:
      - {eval_time: 9m, expr: *firing, exp_samples: []}
      - eval_time: 69m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MiwnodeRecoveredAutomatically", severity="warning", job="a"}', value: 1}
      - {eval_time: 70m, expr: *firing, exp_samples: []}
    alert_rule_test:
      - eval_time: 10m
        alertname: MiwnodeRecoveredAutomatically
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: Cluster a recovered from a lost quorum, without the writes after 1970-01-01 00:08:40 +0000 UTC.
              runbook_url: &recovered https://github.com/miwnode/miwnode/blob/main/docs/monitoring.md#miwnoderecoveredautomatically
          - exp_labels: {severity: warning, job: b}
            exp_annotations:
              summary: Cluster b recovered from a lost quorum, without the writes after an unknown time.
              runbook_url: *recovered

  - name: a long deploy whose restarts fall between scrapes
    interval: 1m
    input_series:
      - {series: 'miw_gossip_send_failures_total{job="a", instance="1", kind="stream"}', values: 0+5x20 100x20}
      - {series: 'miw_renew_latency_seconds_count{job="a", instance="2"}', values: 900x7 0+30x30}
      - {series: 'miw_renew_latency_seconds_count{job="a", instance="3"}', values: 900x17 0+30x20}
    promql_expr_test:
      - {eval_time: 40m, expr: 'max_over_time(ALERTS{alertstate="firing"}[40m])', exp_samples: []}
