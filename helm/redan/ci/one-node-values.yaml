# To try it out: one node, no volume, no password.
replicaCount: 1
persistence:
  enabled: false
auth:
  enabled: false
clusterSecret:
  enabled: false
