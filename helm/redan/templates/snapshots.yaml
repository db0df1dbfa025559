{{- include "redan.addDefaults" . -}}
{{- if .Values.snapshots.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "redan.fullname" . }}-snap
  namespace: {{ .Release.Namespace }}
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
            - name: snapshot
              image: {{ include "redan.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [redan, ctl, snapshot]
              args:
                {{- include "redan.callerArgs" . | trim | nindent 16 }}
              resources:
                {{- include "redan.shortResources" . | nindent 16 }}
              securityContext:
                {{- include "redan.containerSecurity" . | nindent 16 }}
          {{- with include "redan.callerAccess" . }}{{ trimPrefix "\n" . | nindent 10 }}{{ end }}
{{- end }}
