{{- include "redan.addDefaults" . -}}
{{- /* Helm runs the hooks of the revision that it goes to, so each pod knows the number of replicas afterwards. */ -}}
{{- range $name, $hook := dict "check" "pre-upgrade" "rollback" "pre-rollback" }}
{{- with $ }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "redan.fullname" . }}-{{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hook }}
    # After the secrets, which it needs.
    helm.sh/hook-weight: "10"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 300
  serviceAccountName: {{ include "redan.fullname" . }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with include "redan.pullSecrets" . }}{{ nindent 2 . }}{{ end }}
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "redan.podSecurity" . | nindent 4 }}
  containers:
    - name: check
      image: {{ include "redan.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - python
        - -c
        - {{ .Files.Get "files/check_majority.py" | toYaml | nindent 10 | trim }}
      args:
        - --replicas={{ .Values.replicaCount }}
        {{- if eq $hook "pre-rollback" }}
        - --rollback
        {{- end }}
        {{- /* As many pods as the schema allows: the running release may have more than this revision. */}}
        {{- include "redan.callerArgsFor" (list . 7) | trim | nindent 8 }}
      resources:
        {{- include "redan.shortResources" . | nindent 8 }}
      securityContext:
        {{- include "redan.containerSecurity" . | nindent 8 }}
  {{- with include "redan.callerAccess" . }}{{ trimPrefix "\n" . | nindent 2 }}{{ end }}
{{- end }}
{{- end }}
