# Alerts on the metrics of a node. `runbook` is an anchor of docs/reference/alarms.md.
# One Raft group is one (namespace, job, shard).
# Nodes have the label `shard` only once their cluster is prepared for shards.
groups:
  - name: redan
    rules:
      - alert: RedanNoLeader
        expr: max by (namespace, job, shard) (redan_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Redan in {{ $labels.namespace }} has no leader
          description: No node of {{ $labels.job }} knows a leader, so commands fail. Is a majority of the nodes running, and can they reach each other?
          runbook: "#the-majority-is-lost"
      - alert: RedanWritesStalled
        expr: max by (namespace, job, shard) (redan_alarms{alarm="writes_stalled"}) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: Redan in {{ $labels.namespace }} commits no writes
          description: A majority is reachable, but stores nothing. `redan ctl status` of {{ $labels.job }} names the disks or links.
          runbook: "#writes-do-not-commit"
      - alert: RedanDiskHung
        expr: max by (namespace, job, shard) (redan_alarms{alarm="disk_hung"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A disk of Redan in {{ $labels.namespace }} hangs
          description: A write of the log does not finish. `redan ctl status` of {{ $labels.job }} names the node.
          runbook: "#a-disk-hangs"
      - alert: RedanDiskFull
        expr: max by (namespace, job, shard) (redan_alarms{alarm="disk_full"}) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: Redan in {{ $labels.namespace }} refuses writes for lack of disk space
          description: Reads and deletes go on. `redan ctl status` of {{ $labels.job }} names the nodes.
          runbook: "#disk-full"
      - alert: RedanLinkDown
        expr: max by (namespace, job, shard) (redan_alarms{alarm="link_down"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Two nodes of Redan in {{ $labels.namespace }} cannot reach each other
          description: Both are running. `redan ctl status` of {{ $labels.job }} names them and the error.
          runbook: "#a-link-is-down"
      - alert: RedanBlocked
        expr: max by (namespace, job, shard) (redan_alarms{alarm="blocked"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Commands of Redan in {{ $labels.namespace }} are blocked
          description: They wait for a script, a long command, a large write or CLIENT PAUSE. `redan ctl status` of {{ $labels.job }} names the node.
          runbook: "#commands-are-blocked"
      - alert: RedanMemberNotReady
        expr: max by (namespace, job, shard) (redan_alarms{alarm=~"member_behind|member_not_ready"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A node of Redan in {{ $labels.namespace }} is behind or not ready
          description: It responds, but gets no clients. `redan ctl status` of {{ $labels.job }} names it and the reason.
          runbook: "#a-node-is-not-ready"
      - alert: RedanOverloaded
        expr: max by (namespace, job, shard) (redan_alarms{alarm="overloaded"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Redan in {{ $labels.namespace }} slows down or refuses clients
          description: Their commands and replies use up the memory budget. `redan ctl status` of {{ $labels.job }} names the node.
          runbook: "#a-node-is-overloaded"
      - alert: RedanUpgradeHeld
        expr: max by (namespace, job, shard) (redan_alarms{alarm="upgrade_held"}) > 0
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: The upgrade of Redan in {{ $labels.namespace }} is not finished
          description: feature_level_max keeps the new features of {{ $labels.job }} off.
          runbook: "#an-upgrade-is-held"
      - alert: RedanImportRefusesWrites
        expr: >-
          max by (namespace, job, shard) (redan_import_running) > 0
          and sum by (namespace, job, shard) (rate(redan_error_replies_total{error="READONLY"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: Redan in {{ $labels.namespace }} refuses writes because of an import
          description: Clients of {{ $labels.job }} get READONLY until the import is switched or ended.
          runbook: "#an-import-has-not-ended"
      - alert: RedanImportNotEnded
        expr: max by (namespace, job, shard) (redan_import_running) > 0
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: An import into Redan in {{ $labels.namespace }} has not ended
          description: No key of {{ $labels.job }} expires meanwhile. The process of the import may be gone.
          runbook: "#an-import-has-not-ended"
      - alert: RedanQuorumAtRisk
        expr: >-
          max by (namespace, job, shard) (redan_cluster_may_fail) <= 0
          and max by (namespace, job, shard) (redan_raft_voters) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Redan in {{ $labels.namespace }} cannot lose another node
          description: At most a bare majority of {{ $labels.job }} is working. If one more node fails, the cluster is unavailable.
          runbook: "#one-node-is-down"
      - alert: RedanLeaderFlapping
        # The first election after a start skips many terms, so the size of a rise says nothing.
        expr: max by (namespace, job, shard) (changes(redan_raft_term[15m])) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Redan in {{ $labels.namespace }} elects leaders too often
          description: "{{ $value | humanize }} elections in 15 minutes. Check for slow disks, CPU starvation, and an election_timeout_ms that is too short for the network."
          runbook: "#the-leader-changes-often"
      - alert: RedanFollowerLags
        expr: max by (namespace, job, shard, peer) (redan_raft_peer_lag_entries) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.peer }} is far behind
          description: It is {{ $value | humanize }} entries behind the log of {{ $labels.job }}, and has not caught up for 10 minutes.
          runbook: "#a-node-is-not-ready"
      - alert: RedanQuarantined
        expr: max by (namespace, job, pod) (redan_raft_quarantined) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.pod }} is still in quarantine
          description: Its disk lost acknowledged entries, and it cannot vote until it has caught up.
          runbook: "#a-disk-is-lost-or-a-directory-was-deleted"
      - alert: RedanDiverged
        expr: max by (namespace, job, shard, peer) (redan_state_divergence) == 1
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: The state of {{ $labels.peer }} differs from that of another node
          description: Two nodes of {{ $labels.job }} applied the same entries and hold different data. Keep both directories.
          runbook: "#divergence"
      - alert: RedanLogFailed
        expr: max by (namespace, job, pod) (redan_wal_failed) == 1
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.pod }} failed
          description: A write or a sync of the log failed, and the node stops with exit code 3.
          runbook: "#disk-full"
      - alert: RedanSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (namespace, job, pod, le)
          (rate(redan_wal_fsync_duration_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.pod }} is slow
          description: The p99 duration of a log sync is {{ $value | humanizeDuration }}, which delays writes.
          runbook: "#it-is-slow"
      - alert: RedanSnapshotFailing
        expr: min by (namespace, job, pod) (redan_snapshot_last_success) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.pod }} cannot write snapshots
          description: The log grows until the disk is full.
          runbook: "#disk-full"
      - alert: RedanStalled
        expr: >-
          histogram_quantile(0.99, sum by (namespace, job, pod, le)
          (rate(redan_event_loop_lag_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The event loop of {{ $labels.pod }} is stalling
          description: Timers fire {{ $value | humanizeDuration }} late. A long command is running, or the machine is short of CPU.
          runbook: "#it-is-slow"
      - alert: RedanMemoryNearlyFull
        expr: >-
          max by (namespace, job, pod) (redan_memory_used_bytes / (redan_memory_max_bytes > 0)) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.pod }} is close to maxmemory
          description: "{{ $value | humanizePercentage }} is used. At the limit, writes are refused or keys are evicted, depending on maxmemory_policy."
          runbook: "#clients-see-oom"
      - alert: RedanClientsRefused
        expr: sum by (namespace, job, pod) (rate(redan_connections_rejected_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.pod }} refuses connections
          description: It has reached maxclients or the open file limit, or protected mode is refusing clients.
          runbook: "#it-is-slow"
      - alert: RedanCertificateEnds
        expr: min by (namespace, job, pod) ((redan_tls_certificate_end_seconds > 0) - time()) < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A certificate or CA of {{ $labels.pod }} for clients expires soon
          description: It expires in {{ $value | humanizeDuration }}. Replaced files are reloaded without a restart.
          runbook: "#a-certificate-ends"
      - alert: RedanPeerCertificateEnds
        expr: min by (namespace, job, pod) ((redan_peer_tls_certificate_end_seconds > 0) - time()) < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A certificate or CA of {{ $labels.pod }} for other nodes expires soon
          description: It expires in {{ $value | humanizeDuration }}. After that, the nodes cannot reconnect to each other.
          runbook: "#a-certificate-ends"
      - alert: RedanMemberDown
        expr: min by (namespace, job, shard, peer) (redan_member_silent_seconds) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.peer }} is not responding
          description: No other node of {{ $labels.job }} has heard from it for {{ $value | humanizeDuration }}.
          runbook: "#one-node-is-down"
      - alert: RedanDiskNearlyFull
        expr: min by (namespace, job, pod) (redan_disk_free_bytes < 2 * redan_disk_needed_bytes)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.pod }} is nearly full
          description: Only {{ $value | humanize1024 }}B are free. Without space, writes are refused.
          runbook: "#disk-full"
      - alert: RedanSlow
        expr: max by (namespace, job, shard) (redan_alarms{alarm="slow"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Redan in {{ $labels.namespace }} is slow
          description: The console and `redan ctl status` of {{ $labels.job }} name the likely cause.
          runbook: "#it-is-slow"
      - alert: RedanWriteDefect
        expr: max by (namespace, job, shard) (redan_alarms{alarm="write_defect"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A bug has interrupted a write of Redan in {{ $labels.namespace }}
          description: The write may be partly applied. The command_defect message in the log of {{ $labels.job }} names it.
          runbook: "#a-write-has-hit-a-bug"
      - alert: RedanIndexDoesNotFit
        expr: max by (namespace, job, shard) (redan_alarms{alarm="index_memory"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Redan in {{ $labels.namespace }} has too little memory for an index
          description: Its queries fail. `redan ctl status` of {{ $labels.job }} names the index and the node.
          runbook: "#an-index-does-not-fit"
      - alert: RedanDutyFailed
        expr: max by (namespace, job, shard) (redan_alarms{alarm="duty_failed"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A bug has interrupted periodic work of Redan in {{ $labels.namespace }}
          description: The work is tried again. The defect_found message in the log of {{ $labels.job }} names it.
          runbook: "#periodic-work-has-hit-a-bug"
      - alert: RedanJsonLibrary
        expr: max by (namespace, job, shard) (redan_alarms{alarm="json_library"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A node of Redan in {{ $labels.namespace }} cannot write JSON
          description: A node of {{ $labels.job }} has an unsuitable msgspec, and stops at the next JSON write.
          runbook: "#a-node-cannot-write-json"
      - alert: RedanAclRulesIgnored
        expr: max by (namespace, job, shard) (redan_alarms{alarm="acl_rules_ignored"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: ACL rules of Redan in {{ $labels.namespace }} are not in force
          description: The ACL file of {{ $labels.job }} has rules about JSON or search that were never loaded.
          runbook: "#acl-rules-are-ignored"
      - alert: RedanScriptTooLarge
        expr: max by (namespace, job, shard) (redan_alarms{alarm="script_too_large"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Redan in {{ $labels.namespace }} refuses a script that writes too much
          description: The script had no effect, so a queue in {{ $labels.job }} that depends on it may be stuck.
          runbook: "#a-script-writes-too-much"
      - alert: RedanProcessMemory
        expr: max by (namespace, job, shard) (redan_alarms{alarm="oversized_process"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A node of Redan in {{ $labels.namespace }} uses far more memory than its data needs
          description: maxmemory does not limit that memory, so a pod of {{ $labels.job }} may be killed for it.
          runbook: "#a-process-is-far-larger-than-its-data"
      - alert: RedanMaxmemoryTooHigh
        expr: max by (namespace, job, shard) (redan_alarms{alarm="maxmemory_too_high"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: maxmemory does not fit the memory limit of a node of Redan in {{ $labels.namespace }}
          description: A pod of {{ $labels.job }} may be killed before it evicts keys. `redan ctl status` names both sizes.
          runbook: "#maxmemory-is-too-high"
      - alert: RedanPasswordMissing
        expr: max by (namespace, job, shard) (redan_alarms{alarm="password_missing"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Only some nodes of Redan in {{ $labels.namespace }} ask for a password
          description: The other nodes of {{ $labels.job }} serve all keys without one. `redan ctl status` names them.
          runbook: "#only-some-nodes-need-a-password"
      - alert: RedanClockWrong
        expr: max by (namespace, job, shard) (redan_alarms{alarm=~"clock_off|time_ahead"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A clock of Redan in {{ $labels.namespace }} is wrong
          description: The time of {{ $labels.job }} differs from a node's clock. `redan ctl status` names the cause.
          runbook: "#a-clock-is-wrong"
      - alert: RedanBackupOld
        expr: max by (namespace, job, shard) (redan_alarms{alarm="backup_old"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Redan in {{ $labels.namespace }} has no recent backup
          description: The last backup of {{ $labels.job }} is more than 26 hours old.
          runbook: "#the-last-backup-is-old"
      - alert: RedanSlotsOnTheirWay
        expr: max by (namespace, job) (redan_alarms{alarm="outbox"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Slots of {{ $labels.job }} have not arrived at their new shard
          description: Their keys are unavailable until the target shard takes them. `redan ctl shard list` says why it does not.
          runbook: "#slots-do-not-move"
      - alert: RedanPlanStuck
        expr: max by (namespace, job) (redan_alarms{alarm="plan_stuck"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The shards of {{ $labels.job }} make no progress
          description: No slot has moved although the plan is not done. `redan ctl shard list` says why.
          runbook: "#slots-do-not-move"
      - alert: RedanShardUnreachable
        expr: max by (namespace, job) (redan_alarms{alarm="shard_unreachable"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A shard of {{ $labels.job }} is unreachable
          description: Commands for its keys fail. `redan ctl shard list` names it.
          runbook: "#a-shard-is-unreachable"
