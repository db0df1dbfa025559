{{- include "redan.addDefaults" . -}}
{{- if .Values.snapshots.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "redan.fullname" . }}-snap
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
spec:
  schedule: {{ .Values.snapshots.schedule | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 3600
      template:
        {{- include "redan.pod" (list . "task" (include "redan.snapshotPod" .)) | nindent 8 }}
{{- end }}

{{- define "redan.snapshotPod" }}
spec:
  restartPolicy: Never
  containers:
    {{- range $shard := until (int .Values.shards) }}
    - name: snapshot{{ with $shard }}-s{{ . }}{{ end }}
      command: [redan, ctl, snapshot]
      args:
        {{- include "redan.callerArgs" (set (omit $) "Shard" $shard) | trim | nindent 8 }}
      resources:
        {{- include "redan.shortResources" $ | nindent 8 }}
      {{- with include "redan.callerEnv" $ }}
      env:
        {{- trim . | nindent 8 }}
      {{- end }}
      {{- with include "redan.callerMounts" $ }}
      volumeMounts:
        {{- trim . | nindent 8 }}
      {{- end }}
    {{- end }}
  {{- with include "redan.callerVolumes" . }}
  volumes:
    {{- trim . | nindent 4 }}
  {{- end }}
{{- end }}
