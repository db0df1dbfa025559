{{- include "redan.addDefaults" . -}}
{{- $backup := .Values.backup -}}
{{- $name := printf "%s-backup" (include "redan.fullname" .) -}}
{{- if $backup.enabled }}
{{- $pod := include "redan.pod" (list . "task" (include "redan.backupPod" .)) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 2
      # Exit code 4 is a finished backup with a gap. A retry cannot fill it, and would hide it by succeeding.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {containerName: backup, operator: In, values: [4]}
      activeDeadlineSeconds: {{ int64 $backup.deadlineSeconds }}
      template:
        {{- $pod | nindent 8 }}
{{- if not (or $backup.s3.url $backup.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
  annotations:
    # Backups outlive the release.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storageClassName }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.size }}
{{- /* Until the backup claim is bound, run a first backup as a Job. Most storage classes bind a claim only when a pod
uses it, so `helm --wait` would otherwise wait for the first scheduled backup. The Job cannot be a post-install hook,
because Helm runs those only after that wait. */}}
{{- $claim := include "redan.installedObject" (list . "v1" "PersistentVolumeClaim" $name) | fromYaml }}
{{- if ne (dig "status" "phase" "" $claim) "Bound" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A job's pod template is immutable, so a changed template needs a new job name.
  name: {{ include "redan.fullname" . }}-first-backup-{{ sha256sum $pod | trunc 5 }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
spec:
  # Ten minutes of retries, because the nodes may be starting too.
  backoffLimit: 6
  activeDeadlineSeconds: {{ int64 $backup.deadlineSeconds }}
  template:
    {{- $pod | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "redan.backupPod" }}
{{- $backup := .Values.backup }}
spec:
  restartPolicy: Never
  containers:
    - name: backup
      command: [redan, backup]
      args:
        - {{ include "redan.backupTarget" $backup }}
        - --from-follower
        - --keep={{ int64 $backup.keep }}
        {{- if $backup.allowGaps }}
        - --allow-gaps
        {{- end }}
        {{- include "redan.callerArgs" . | trim | nindent 8 }}
      {{- with print (include "redan.callerEnv" .) (include "redan.s3Env" $backup.s3) }}
      env:
        {{- trim . | nindent 8 }}
      {{- end }}
      resources:
        {{- include "redan.resources" (list . $backup.resources "128Mi" "128Mi") | nindent 8 }}
      volumeMounts:
        {{- with include "redan.callerMounts" . }}{{ trim . | nindent 8 }}{{ end }}
        {{- if not $backup.s3.url }}
        - name: backup
          mountPath: /backup
        {{- end }}
  volumes:
    {{- with include "redan.callerVolumes" . }}{{ trim . | nindent 4 }}{{ end }}
    {{- if not $backup.s3.url }}
    - name: backup
      persistentVolumeClaim:
        claimName: {{ $backup.existingClaim | default (printf "%s-backup" (include "redan.fullname" .)) | quote }}
    {{- end }}
{{- end }}
