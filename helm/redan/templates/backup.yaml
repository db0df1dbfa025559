{{- include "redan.addDefaults" . -}}
{{- $backup := .Values.backup -}}
{{- $name := printf "%s-backup" (include "redan.fullname" .) -}}
{{- if $backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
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
      activeDeadlineSeconds: {{ int64 $backup.deadlineSeconds }}
      template:
        metadata:
          labels:
            {{- include "redan.selector" (list . "task") | nindent 12 }}
        spec:
          restartPolicy: Never
          serviceAccountName: {{ include "redan.fullname" . }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          {{- with include "redan.pullSecrets" . }}{{ nindent 10 . }}{{ end }}
          securityContext:
            {{- include "redan.podSecurity" . | nindent 12 }}
          containers:
            - name: backup
              image: {{ include "redan.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [redan, backup]
              args:
                - {{ include "redan.backupTarget" $backup }}
                - --from-follower
                - --keep={{ int64 $backup.keep }}
                {{- include "redan.callerArgs" . | trim | nindent 16 }}
              {{- with print (include "redan.callerEnv" .) (include "redan.s3Env" $backup.s3) }}
              env:
                {{- trim . | nindent 16 }}
              {{- end }}
              resources:
                {{- toYaml $backup.resources | nindent 16 }}
              securityContext:
                {{- include "redan.containerSecurity" . | nindent 16 }}
              {{- if or (include "redan.callerVolumes" .) (not $backup.s3.url) }}
              volumeMounts:
                {{- with include "redan.callerMounts" . }}{{ trim . | nindent 16 }}{{ end }}
                {{- if not $backup.s3.url }}
                - name: backup
                  mountPath: /backup
                {{- end }}
          volumes:
            {{- with include "redan.callerVolumes" . }}{{ trim . | nindent 12 }}{{ end }}
            {{- if not $backup.s3.url }}
            - name: backup
              persistentVolumeClaim:
                claimName: {{ $backup.existingClaim | default $name }}
            {{- end }}
              {{- end }}
{{- if not (or $backup.s3.url $backup.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
  annotations:
    # Backups outlive the release.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storageClassName }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.size }}
{{- end }}
{{- end }}
