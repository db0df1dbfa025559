# Stories for the alerts of the chart; promtool runs them. `rules.yaml` is helm/redan/files/alerts.yaml.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  # All is well: three nodes, one leads and hears from both others.
  - interval: 1m
    input_series:
      - {series: 'redan_raft_has_leader{namespace="n",job="j",pod="a"}', values: "1x60"}
      - {series: 'redan_raft_has_leader{namespace="n",job="j",pod="b"}', values: "1x60"}
      - {series: 'redan_raft_voters{namespace="n",job="j",pod="a"}', values: "3x60"}
      - {series: 'redan_cluster_may_fail{namespace="n",job="j",pod="a"}', values: "1x60"}
      - {series: 'redan_raft_term{namespace="n",job="j",pod="a"}', values: "7x60"}
      - {series: 'redan_memory_used_bytes{namespace="n",job="j",pod="a"}', values: "100x60"}
      - {series: 'redan_memory_max_bytes{namespace="n",job="j",pod="a"}', values: "0x60"}
    alert_rule_test:
      - {eval_time: 30m, alertname: RedanNoLeader, exp_alerts: []}
      - {eval_time: 30m, alertname: RedanQuorumAtRisk, exp_alerts: []}
      - {eval_time: 30m, alertname: RedanLeaderFlapping, exp_alerts: []}
      - {eval_time: 30m, alertname: RedanMemoryNearlyFull, exp_alerts: []}
  # A node alone has nobody to lose.
  - interval: 1m
    input_series:
      - {series: 'redan_raft_voters{namespace="n",job="j",pod="a"}', values: "1x60"}
      - {series: 'redan_cluster_may_fail{namespace="n",job="j",pod="a"}', values: "0x60"}
    alert_rule_test:
      - {eval_time: 30m, alertname: RedanQuorumAtRisk, exp_alerts: []}
  # Nobody knows a leader. In the other release all is well.
  - interval: 1m
    input_series:
      - {series: 'redan_raft_has_leader{namespace="n",job="j",pod="a"}', values: "1x4 0x20"}
      - {series: 'redan_raft_has_leader{namespace="n",job="j",pod="b"}', values: "1x4 0x20"}
      - {series: 'redan_raft_has_leader{namespace="other",job="j",pod="a"}', values: "1x30"}
    alert_rule_test:
      - eval_time: 10m
        alertname: RedanNoLeader
        exp_alerts:
          - exp_labels: {namespace: n, job: j, severity: critical}
            exp_annotations:
              summary: Redan in n has no leader
              description: No node of j knows a leader, so commands fail. Is a majority of the nodes running, and can they reach each other?
              runbook: "#the-majority-is-lost"
  # One of three does not answer; two of five do not.
  - interval: 1m
    input_series:
      - {series: 'redan_raft_voters{namespace="three",job="j",pod="a"}', values: "3x60"}
      - {series: 'redan_cluster_may_fail{namespace="three",job="j",pod="a"}', values: "0x60"}
      - {series: 'redan_raft_voters{namespace="five",job="j",pod="a"}', values: "5x60"}
      - {series: 'redan_cluster_may_fail{namespace="five",job="j",pod="a"}', values: "1x30 0x30"}
    promql_expr_test:
      - expr: count by (namespace) (ALERTS{alertname="RedanQuorumAtRisk",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{namespace="three"}', value: 1}]
      - expr: count by (namespace) (ALERTS{alertname="RedanQuorumAtRisk",alertstate="firing"})
        eval_time: 50m
        exp_samples: [{labels: '{namespace="three"}', value: 1}, {labels: '{namespace="five"}', value: 1}]
  # One election after a restart of all nodes, which skips terms.
  - interval: 1m
    input_series:
      - {series: 'redan_raft_term{namespace="n",job="j",pod="a"}', values: "7x20 1008x40"}
    alert_rule_test:
      - {eval_time: 30m, alertname: RedanLeaderFlapping, exp_alerts: []}
  # An election a minute; a follower far behind; a state that differs; a disk that takes 0.1 s.
  - interval: 1m
    input_series:
      - {series: 'redan_raft_term{namespace="n",job="j",pod="a"}', values: "1+1x60"}
      - {series: 'redan_raft_peer_lag_entries{namespace="n",job="j",pod="a",peer="b"}', values: "20000x60"}
      - {series: 'redan_state_divergence{namespace="n",job="j",pod="a",peer="b"}', values: "1x60"}
      - {series: 'redan_wal_fsync_duration_seconds_bucket{namespace="n",job="j",pod="a",le="0.064"}', values: "0+1x60"}
      - {series: 'redan_wal_fsync_duration_seconds_bucket{namespace="n",job="j",pod="a",le="0.128"}', values: "0+100x60"}
      - {series: 'redan_wal_fsync_duration_seconds_bucket{namespace="n",job="j",pod="a",le="+Inf"}', values: "0+100x60"}
      - {series: 'redan_memory_used_bytes{namespace="n",job="j",pod="a"}', values: "95x60"}
      - {series: 'redan_memory_max_bytes{namespace="n",job="j",pod="a"}', values: "100x60"}
      - {series: 'redan_tls_certificate_end_seconds{namespace="n",job="j",pod="a"}', values: "1000000x120"}
      - {series: 'redan_tls_certificate_end_seconds{namespace="n",job="j",pod="b"}', values: "0x120"}
      - {series: 'redan_tls_certificate_end_seconds{namespace="n",job="j",pod="c"}', values: "3000000x120"}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="RedanLeaderFlapping"}', value: 1}
          - {labels: '{alertname="RedanFollowerLags"}', value: 1}
          - {labels: '{alertname="RedanDiverged"}', value: 1}
          - {labels: '{alertname="RedanSlowDisk"}', value: 1}
          - {labels: '{alertname="RedanMemoryNearlyFull"}', value: 1}
      - expr: ALERTS{alertname="RedanCertificateEnds",alertstate="firing"}
        eval_time: 90m
        exp_samples:
          - labels: 'ALERTS{alertname="RedanCertificateEnds",alertstate="firing",namespace="n",job="j",pod="a",severity="warning"}'
            value: 1
  # What the nodes judge themselves, in a release where all is wrong and in one where nothing is.
  - interval: 1m
    input_series:
      - {series: 'redan_raft_voters{namespace="bad",job="j",pod="a"}', values: "3x120"}
      - {series: 'redan_raft_voters{namespace="good",job="j",pod="a"}', values: "3x120"}
      - {series: 'redan_cluster_may_fail{namespace="bad",job="j",pod="a"}', values: "0x120"}
      - {series: 'redan_cluster_may_fail{namespace="good",job="j",pod="a"}', values: "1x120"}
      - {series: 'redan_member_silent_seconds{namespace="bad",job="j",pod="a",peer="b"}', values: "70x120"}
      - {series: 'redan_member_silent_seconds{namespace="good",job="j",pod="a",peer="b"}', values: "0x120"}
      - {series: 'redan_disk_free_bytes{namespace="bad",job="j",pod="a"}', values: "199x120"}
      - {series: 'redan_disk_free_bytes{namespace="good",job="j",pod="a"}', values: "200x120"}
      - {series: 'redan_disk_needed_bytes{namespace="bad",job="j",pod="a"}', values: "100x120"}
      - {series: 'redan_disk_needed_bytes{namespace="good",job="j",pod="a"}', values: "100x120"}
      - {series: 'redan_alarms{namespace="bad",job="j",pod="a",alarm="slow"}', values: "1x120"}
      - {series: 'redan_alarms{namespace="good",job="j",pod="a",alarm="slow"}', values: "0x120"}
      - {series: 'redan_alarms{namespace="bad",job="j",pod="a",alarm="backup_old"}', values: "1x120"}
      - {series: 'redan_alarms{namespace="good",job="j",pod="a",alarm="backup_old"}', values: "0x120"}
      - {series: 'redan_peer_tls_certificate_end_seconds{namespace="bad",job="j",pod="a"}', values: "2500000x120"}
      - {series: 'redan_peer_tls_certificate_end_seconds{namespace="good",job="j",pod="a"}', values: "0x120"}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="RedanQuorumAtRisk",namespace="bad"}', value: 1}
          - {labels: '{alertname="RedanMemberDown",namespace="bad"}', value: 1}
          - {labels: '{alertname="RedanDiskNearlyFull",namespace="bad"}', value: 1}
          - {labels: '{alertname="RedanSlow",namespace="bad"}', value: 1}
          - {labels: '{alertname="RedanBackupOld",namespace="bad"}', value: 1}
          - {labels: '{alertname="RedanPeerCertificateEnds",namespace="bad"}', value: 1}
  # One shard has no leader. The leader of the other must not hide that.
  - interval: 1m
    input_series:
      - {series: 'redan_raft_has_leader{namespace="n",job="j",pod="a",shard="0"}', values: "1x20"}
      - {series: 'redan_raft_has_leader{namespace="n",job="j",pod="s",shard="1"}', values: "0x20"}
    alert_rule_test:
      - eval_time: 10m
        alertname: RedanNoLeader
        exp_alerts:
          - exp_labels: {namespace: n, job: j, shard: "1", severity: critical}
            exp_annotations:
              summary: Redan in n has no leader
              description: No node of j knows a leader, so commands fail. Is a majority of the nodes running, and can they reach each other?
              runbook: "#the-majority-is-lost"
  # An import is no problem, unless clients try to write or it goes on for a day.
  - interval: 1m
    input_series:
      - {series: 'redan_import_running{namespace="written",job="j",pod="a"}', values: "1x10 0x1500"}
      - {series: 'redan_error_replies_total{namespace="written",job="j",pod="a",error="READONLY"}', values: "0+9x1510"}
      - {series: 'redan_import_running{namespace="quiet",job="j",pod="a"}', values: "1x1510"}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="RedanImportRefusesWrites",namespace="written"}', value: 1}
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="RedanImportNotEnded",namespace="quiet"}', value: 1}
