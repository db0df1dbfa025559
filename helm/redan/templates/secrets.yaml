{{- include "redan.addDefaults" . -}}
{{- if include "redan.secretsToMake" . }}
{{- /* A job creates the missing Secrets before the first pods start, and leaves existing ones unchanged. A template
cannot generate them, because a generated password or key would change each time the chart is rendered. */ -}}
{{- $name := printf "%s-secrets" (include "redan.fullname" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-20"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-20"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  # It cannot read any secret, nor change one.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-10"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ $name | quote }}
    namespace: {{ .Release.Namespace | quote }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 4
  activeDeadlineSeconds: 300
  template:
    {{- include "redan.hookPod" (list . (include "redan.secretsPod" (list . $name))) | nindent 4 }}
{{- end }}

{{- /* Renders the pod of the job that creates the secrets. Takes (list CONTEXT SERVICE-ACCOUNT). */}}
{{- define "redan.secretsPod" }}
{{- $name := index . 1 }}
{{- with index . 0 }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ $name | quote }}
  automountServiceAccountToken: true
  containers:
    - name: secrets
      command:
        - python
        - -c
        - {{ .Files.Get "files/make_secret.py" | toYaml | nindent 10 | trim }}
      args:
        - --namespace={{ .Release.Namespace }}
        {{- include "redan.secretsToMake" . | nindent 8 }}
        - --instance={{ .Release.Name }}
      resources:
        {{- include "redan.shortResources" . | nindent 8 }}
      volumeMounts:
        - name: tmp
          mountPath: /tmp
  volumes:
    # In memory, because openssl writes private keys there.
    - name: tmp
      emptyDir:
        medium: Memory
        sizeLimit: 1Mi
{{- end }}
{{- end }}

{{- /* Renders one argument of the job for each Secret that it should create if missing. Renders nothing if there is no
such Secret, and the job is then left out. */}}
{{- define "redan.secretsToMake" }}
{{- range $key, $generated := dict "auth" (include "redan.secret" .) "clusterSecret" (include "redan.clusterSecret" .) }}
{{- $values := index $.Values $key }}
{{- if $values.enabled }}
{{- range list (empty $values.existingSecret | ternary $generated "") $values.alternateSecret | compact }}
- --secret={{ . }}/{{ $values.secretKey }}
{{- end }}
{{- end }}
{{- end }}
{{- if eq .Values.clientTls.issuedBy "selfSigned" }}
- --client-tls={{ include "redan.clientTlsSecret" . }}/{{ include "redan.certificateNames" . }}
{{- end }}
{{- with $secret := include "redan.peerTlsSecret" . }}
{{- range list (eq $.Values.peerTls.issuedBy "selfSigned" | ternary $secret "") $.Values.peerTls.alternateSecret | compact }}
- --peer-tls={{ . }}/*.{{ include "redan.domain" $ }}
{{- end }}
{{- end }}
{{- end }}
