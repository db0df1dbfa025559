{{- include "redan.addDefaults" . -}}
apiVersion: v1
kind: Pod
{{- include "redan.pod" (list . "task" (include "redan.testPod" .)) | nindent 0 }}

{{- define "redan.testPod" }}
metadata:
  name: {{ include "redan.fullname" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  containers:
    - name: round-trip
      command:
        - python
        - -c
        - {{ .Files.Get "files/round_trip.py" | toYaml | nindent 10 | trim }}
      args:
        - --resp={{ include "redan.fullname" . }}:{{ .Values.clientTls.only | ternary .Values.service.respTlsPort .Values.service.respPort }}
        - --grpc={{ include "redan.fullname" . }}:{{ .Values.clientTls.only | ternary .Values.service.grpcTlsPort .Values.service.grpcPort }}
        {{- if .Values.auth.enabled }}
        - --password-file=/run/secrets/redan/password
        {{- end }}
      resources:
        {{- include "redan.shortResources" . | nindent 8 }}
  {{- with include "redan.callerAccess" . }}{{ trimPrefix "\n" . | nindent 2 }}{{ end }}
{{- end }}
