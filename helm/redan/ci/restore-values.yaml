# A new cluster from the backups of another release, as it was at one moment.
replicaCount: 1
restore:
  existingClaim: old-redan-backup
  toTime: "2026-03-01T12:00:00Z"
