# Certificates from cert-manager: for clients by the company's issuer, for nodes by an authority of the release. Backups to S3.
peerTls:
  issuedBy: certManager
clientTls:
  issuedBy: certManager
  issuerRef:
    kind: ClusterIssuer
    name: company
  dnsNames: [keys.example.com]
  authClients: "yes"
  only: true
monitoring:
  podMonitor:
    enabled: true
backup:
  enabled: true
  s3:
    url: s3://backups/keys
    endpoint: https://s3.example.com
    region: eu-central-1
    existingSecret: redan-s3
