# Every value that goes into pods, and every kind of pod.
snapshots:
  enabled: true
backup:
  enabled: true
imagePullSecrets:
  - name: pull
podLabels:
  team: data
podAnnotations:
  example.com/owner: data
priorityClassName: data
nodeSelector:
  kubernetes.io/os: linux
tolerations:
  - key: dedicated
    operator: Exists
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: Exists
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            app.kubernetes.io/component: node
extraEnv:
  - name: AWS_CA_BUNDLE
    value: /etc/store/ca.crt
extraEnvFrom:
  - configMapRef:
      name: site
extraVolumes:
  - name: store
    configMap:
      name: store-ca
extraVolumeMounts:
  - name: store
    mountPath: /etc/store
    readOnly: true
sidecars:
  - name: proxy
    image: example.com/proxy:1.0
    resources:
      requests:
        cpu: 10m
        memory: 32Mi
      limits:
        memory: 32Mi
podSecurityContext:
  supplementalGroups: [20000]
containerSecurityContext:
  procMount: Default
