# TLS only, with self-signed server and client certificates, users, and backups to a volume.
peerTls:
  issuedBy: selfSigned
clientTls:
  issuedBy: selfSigned
  authClients: "yes"
  only: true
users:
  existingSecret: redan-users
  jobUser: operator
console:
  hosts: [keys.example.com]
monitoring:
  serviceMonitor:
    enabled: true
snapshots:
  enabled: true
backup:
  enabled: true
