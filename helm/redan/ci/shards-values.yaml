# Three shards, with the jobs and monitors that have to cover all of them.
shards: 3
snapshots:
  enabled: true
monitoring:
  podMonitor:
    enabled: true
