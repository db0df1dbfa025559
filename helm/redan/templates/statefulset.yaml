{{- include "redan.addDefaults" . -}}
{{- range $shard := until (int .Values.shards) }}
---
{{ include "redan.statefulSet" (set (omit $) "Shard" $shard) }}
{{- end }}

{{- define "redan.statefulSet" -}}
{{- include "redan.checkVersion" . -}}
{{- include "redan.checkVolumes" . -}}
{{- $selector := include "redan.selector" (list . "node") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "redan.setName" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "node") | nindent 4 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ include "redan.peers" . | quote }}
  # Pods start together, because a new cluster forms only when its members see each other. Updates still go one by one.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  revisionHistoryLimit: 5
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  {{- if .Values.persistence.enabled }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.persistence.retention.whenDeleted }}
    {{- /* whenScaled=Delete takes effect only with confirmDeleteWhenScaled, because `helm upgrade --reuse-values` can
    carry Delete over from an older chart version without the user having chosen it. */}}
    whenScaled: {{ if .Values.persistence.retention.confirmDeleteWhenScaled }}{{ .Values.persistence.retention.whenScaled }}{{ else }}Retain{{ end }}
  {{- end }}
  template:
    {{- include "redan.pod" (list . "node" (include "redan.nodePod" .)) | nindent 4 }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          {{- $selector | nindent 10 }}
        {{- with .Values.persistence.annotations }}
        annotations:
          {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes:
          {{- toYaml .Values.persistence.accessModes | nindent 10 }}
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
{{- end }}

{{- /* Nothing in the pod may depend on replicaCount or shards: scaling must not replace pods. */}}
{{- define "redan.nodePod" }}
{{- $selector := include "redan.selector" (list . "node") }}
{{- $domain := include "redan.domain" . }}
{{- $clientTls := include "redan.clientTlsSecret" . }}
{{- $plainHost := .Values.clientTls.only | ternary "127.0.0.1" "[::]" }}
metadata:
  labels:
    redan/role: node
  annotations:
    kubectl.kubernetes.io/default-container: redan
    # These files are pod annotations, so a pod that an upgrade has not replaced yet restarts with its old ones.
    redan/settings: {{ include "redan.toml" . | toJson }}
    redan/start: {{ .Files.Get "files/start.py" | toJson }}
spec:
  # Covers every step of a graceful shutdown, so that the kubelet does not kill the node midway.
  terminationGracePeriodSeconds: {{ add .Values.shutdown.waitSeconds .Values.shutdown.drainSeconds .Values.shutdown.snapshotSeconds }}
  {{- $keys := dict "machines" "kubernetes.io/hostname" "zones" "topology.kubernetes.io/zone" }}
  {{- if or (ne .Values.spread.machines "none") (ne .Values.spread.zones "none") }}
  topologySpreadConstraints:
    {{- range $over, $key := $keys }}
    {{- $how := index $.Values.spread $over }}
    {{- if ne $how "none" }}
    - topologyKey: {{ $key }}
      maxSkew: 1
      whenUnsatisfiable: {{ eq $how "hard" | ternary "DoNotSchedule" "ScheduleAnyway" }}
      labelSelector:
        matchLabels:
          {{- $selector | nindent 10 }}
    {{- end }}
    {{- end }}
  {{- end }}
  {{- if or .Values.restore.existingClaim .Values.restore.s3.url }}
  initContainers:
    {{- include "redan.restoreContainer" . | nindent 4 }}
  {{- else if or .Values.restore.toIndex .Values.restore.toTime }}
  {{- fail "restore.toIndex and restore.toTime need restore.existingClaim or restore.s3.url" }}
  {{- end }}
  containers:
    - name: redan
      # start.py execs `redan serve`, which runs as PID 1.
      # A SIGTERM that arrives before start.py has installed its handler stays pending.
      command: [env, --block-signal=TERM, python, /etc/redan/start.py]
      args:
        - --domain={{ $domain }}
        - --replicas-file=/etc/redan/replicas
        {{- with .Shard }}
        - --shard={{ . }}
        {{- end }}
        {{- with .Values.leaderPriorities }}
        - --leader-priorities={{ join "," . }}
        {{- end }}
        {{- if .Values.clientTls.only }}
        - --grpc-port=7443
        {{- end }}
        {{- if not .Values.clusterSecret.enabled }}
        - --cluster-secret-optional
        {{- end }}
      env:
        - name: REDAN_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: REDAN_CONFIG
          value: /etc/redan/redan.toml
        - name: REDAN_DATA_DIR
          value: /data
        - name: REDAN_RESP_ADDR
          value: "{{ $plainHost }}:6379"
        - name: REDAN_CLUSTER_ADDR
          value: "{{ $plainHost }}:6390"
        - name: REDAN_GRPC_ADDR
          value: "{{ $plainHost }}:7400"
        - name: REDAN_PEER_ADDR
          value: "[::]:7401"
        - name: REDAN_ADMIN_ADDR
          value: "{{ $plainHost }}:7402"
        - name: REDAN_ADVERTISE_RESP_ADDR
          value: $(REDAN_NAME).{{ $domain }}:6379
        - name: REDAN_ADVERTISE_CLUSTER_ADDR
          value: $(REDAN_NAME).{{ $domain }}:6390
        - name: REDAN_ADVERTISE_GRPC_ADDR
          value: $(REDAN_NAME).{{ $domain }}:7400
        - name: REDAN_ADVERTISE_PEER_ADDR
          value: $(REDAN_NAME).{{ $domain }}:7401
        {{- if include "redan.podServices" . }}
        - name: REDAN_PEER_ALIAS_DOMAIN
          value: {{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}.
        {{- end }}
        - name: REDAN_ADMIN_HOSTS
          value: {{ include "redan.adminHosts" . | quote }}
        - name: REDAN_CLUSTER_NAME
          value: {{ .Values.console.clusterName | default (printf "%s/%s" .Release.Namespace .Release.Name | trunc 100) | quote }}
        - name: REDAN_SHUTDOWN_TIMEOUT_SECONDS
          value: {{ .Values.shutdown.drainSeconds | quote }}
        {{- if not .Values.auth.enabled }}
        # auth.enabled=false is an explicit choice, so protected mode must not refuse remote clients.
        - name: REDAN_PROTECTED_MODE
          value: "no"
        {{- end }}
        {{- include "redan.credentialEnv" . | nindent 8 }}
        {{- if $clientTls }}
        - name: REDAN_RESP_TLS_ADDR
          value: "[::]:6380"
        - name: REDAN_CLUSTER_TLS_ADDR
          value: "[::]:6391"
        - name: REDAN_GRPC_TLS_ADDR
          value: "[::]:7443"
        - name: REDAN_ADMIN_TLS_ADDR
          value: "[::]:7444"
        - name: REDAN_ADVERTISE_RESP_TLS_ADDR
          value: $(REDAN_NAME).{{ $domain }}:6380
        - name: REDAN_ADVERTISE_CLUSTER_TLS_ADDR
          value: $(REDAN_NAME).{{ $domain }}:6391
        - name: REDAN_ADVERTISE_GRPC_TLS_ADDR
          value: $(REDAN_NAME).{{ $domain }}:7443
        - name: REDAN_TLS_CERT
          value: /run/secrets/redan-tls/tls.crt
        - name: REDAN_TLS_KEY
          value: /run/secrets/redan-tls/tls.key
        - name: REDAN_TLS_AUTH_CLIENTS
          value: {{ .Values.clientTls.authClients | quote }}
        {{- if ne .Values.clientTls.authClients "no" }}
        - name: REDAN_TLS_CA
          value: /run/secrets/redan-tls/ca.crt
        {{- end }}
        {{- end }}
        {{- if .Values.users.existingSecret }}
        - name: REDAN_ACLFILE
          value: /run/secrets/redan-users/users.acl
        {{- end }}
        {{- if .Values.clientTls.only }}
        - name: REDANCTL_ENDPOINT
          value: $(REDAN_NAME).{{ $domain }}:7443
        {{- end }}
        {{- with include "redan.callerEnv" . }}{{ trim . | nindent 8 }}{{ end }}
      ports:
        - name: grpc-peer
          containerPort: 7401
        {{- if not .Values.clientTls.only }}
        - name: resp
          containerPort: 6379
        - name: cluster
          containerPort: 6390
        - name: grpc-client
          containerPort: 7400
        - name: http-admin
          containerPort: 7402
        {{- end }}
        {{- if $clientTls }}
        - name: resp-tls
          containerPort: 6380
        - name: cluster-tls
          containerPort: 6391
        - name: grpc-tls
          containerPort: 7443
        - name: https-admin
          containerPort: 7444
        {{- end }}
      startupProbe:
        httpGet:
          path: /startupz
          {{- include "redan.probePort" . | nindent 10 }}
        {{- toYaml .Values.probes.startup | nindent 8 }}
      livenessProbe:
        httpGet:
          path: /livez
          {{- include "redan.probePort" . | nindent 10 }}
        {{- toYaml .Values.probes.liveness | nindent 8 }}
      readinessProbe:
        httpGet:
          path: /readyz
          {{- include "redan.probePort" . | nindent 10 }}
        {{- toYaml .Values.probes.readiness | nindent 8 }}
      lifecycle:
        # Waits until the services stop sending clients here. It does not change the cluster's membership.
        preStop:
          exec:
            command: [python, -c, "import time; time.sleep({{ .Values.shutdown.waitSeconds }})"]
      resources:
        {{- include "redan.nodeResources" . | nindent 8 }}
      volumeMounts:
        - name: data
          mountPath: /data
        - name: tmp
          mountPath: /tmp
        - name: settings
          mountPath: /etc/redan
          readOnly: true
        {{- with include "redan.callerMounts" . }}{{ trim . | nindent 8 }}{{ end }}
        {{- if .Values.users.existingSecret }}
        - name: users
          mountPath: /run/secrets/redan-users
          readOnly: true
        {{- end }}
        {{- include "redan.credentialMounts" . | nindent 8 }}
        {{- if $clientTls }}
        - name: client-tls
          mountPath: /run/secrets/redan-tls
          readOnly: true
        {{- end }}
  volumes:
    - name: tmp
      emptyDir:
        sizeLimit: 64Mi
    # The replica count comes from a ConfigMap, so scaling does not restart pods.
    - name: settings
      projected:
        sources:
          - downwardAPI:
              items:
                - path: redan.toml
                  fieldRef:
                    fieldPath: metadata.annotations['redan/settings']
                - path: start.py
                  fieldRef:
                    fieldPath: metadata.annotations['redan/start']
          - configMap:
              name: {{ include "redan.fullname" . }}-replicas
    {{- with include "redan.callerVolumes" . }}{{ trim . | nindent 4 }}{{ end }}
    {{- with .Values.users.existingSecret }}
    - name: users
      secret:
        secretName: {{ . | quote }}
        defaultMode: 0440
        items:
          - key: {{ $.Values.users.secretKey | quote }}
            path: users.acl
    {{- end }}
    {{- with .Values.restore.existingClaim }}
    - name: backup
      persistentVolumeClaim:
        claimName: {{ . | quote }}
        readOnly: true
    {{- end }}
    {{- include "redan.credentialVolumes" . | nindent 4 }}
    {{- with .Values.clientTls }}
    {{- if $clientTls }}
    - name: client-tls
      secret:
        secretName: {{ $clientTls | quote }}
        defaultMode: 0440
        items:
          - key: tls.crt
            path: tls.crt
          - key: tls.key
            path: tls.key
          {{- if ne .authClients "no" }}
          - key: ca.crt
            path: ca.crt
          {{- end }}
    {{- end }}
    {{- end }}
    {{- if not .Values.persistence.enabled }}
    - name: data
      emptyDir:
        sizeLimit: {{ .Values.persistence.size }}
    {{- end }}
{{- end }}
