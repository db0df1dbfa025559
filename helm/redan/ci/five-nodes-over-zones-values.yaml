# Two machines or a whole zone may be lost.
replicaCount: 5
spread:
  machines: hard
  zones: hard
auth:
  existingSecret: redan-login
  secretKey: redan-password
clusterSecret:
  existingSecret: redan-login
  secretKey: redan-nodes
peerTls:
  existingSecret: redan-peers
settings:
  maxmemory: 2gb
  maxmemory_policy: allkeys-lru
  read_mode: lease
  maxclients: 20000
  latency_tracking: false
resources:
  requests:
    cpu: "1"
  limits:
    memory: 5Gi
persistence:
  size: 40Gi
  storageClassName: fast
  annotations:
    example.com/backup: "yes"
service:
  type: LoadBalancer
  annotations:
    example.com/internal: "true"
networkPolicy:
  clientsFrom:
    - namespaceSelector:
        matchLabels:
          team: web
  adminFrom:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
priorityClassName: data
tolerations:
  - key: dedicated
    operator: Equal
    value: data
    effect: NoSchedule
nodeSelector:
  kubernetes.io/os: linux
affinity:
  nodeAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 1
        preference:
          matchExpressions:
            - key: disk
              operator: In
              values: [nvme]
imagePullSecrets:
  - name: pull
podLabels:
  team: data
podAnnotations:
  example.com/owner: data
image:
  repository: example.com/data/redan
  digest: sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855
serviceAccount:
  annotations:
    example.com/role: none
