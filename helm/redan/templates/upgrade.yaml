{{- include "redan.addDefaults" . -}}
{{- /* The first pod is the check before an upgrade or rollback, and the second is the check before an install. Helm
runs the hooks of the target revision, so the first pod sees the values that are about to be applied. */ -}}
apiVersion: v1
kind: Pod
{{- include "redan.hookPod" (list . (include "redan.checkPod" .)) | nindent 0 }}
---
apiVersion: v1
kind: Pod
{{- include "redan.hookPod" (list . (include "redan.installPod" .)) | nindent 0 }}

{{- define "redan.checkPod" }}
{{- $mounts := print (include "redan.callerMounts" .) "\n- {name: refusal, mountPath: /run/check}" }}
metadata:
  {{- include "redan.hookMetadata" (list . "check" "pre-upgrade,pre-rollback") | nindent 2 }}
spec:
  restartPolicy: Never
  {{- /* When shards are removed, this pod first moves their data to the remaining shards, so allow it a whole day. */}}
  activeDeadlineSeconds: {{ empty .Values.removeShards | ternary 300 86400 }}
  # Argo CD runs this hook at the first sync too, when the chart's own account and certificates do not exist yet.
  serviceAccountName: default
  initContainers:
    - name: credentials
      command: [python, -c, {{ .Files.Get "files/check_credentials.py" | toJson }}]
      args:
        {{- include "redan.releaseArgs" . | nindent 8 }}
        {{- if eq .Values.peerTls.issuedBy "certManager" }}
        - --issued-later
        {{- end }}
      resources:
        {{- include "redan.shortResources" . | nindent 8 }}
      env: {{ print (include "redan.callerEnv" .) (include "redan.credentialEnv" .) | fromYamlArray | toJson }}
      volumeMounts: {{ print $mounts (include "redan.credentialMounts" .) | fromYamlArray | toJson }}
  containers:
    - name: check
      command: [python, -c, {{ .Files.Get "files/prepare.py" | toJson }}]
      args:
        - {{ printf "--settings=%s" (include "redan.toml" .) | toJson }}
        - --replicas-file=/etc/redan-installed/replicas
        {{- if include "redan.isSharded" . }}
        - --shards={{ .Values.shards }}
        {{- end }}
        {{- with include "redan.removeShards" . }}
        - --remove-shards={{ . }}
        {{- end }}
        {{- include "redan.releaseArgs" . | nindent 8 }}
      resources:
        {{- include "redan.shortResources" . | nindent 8 }}
      env: {{ include "redan.callerEnv" . | fromYamlArray | toJson }}
      volumeMounts:
        - name: installed
          mountPath: /etc/redan-installed
          readOnly: true
        {{- trim $mounts | nindent 8 }}
  {{- $volumes := print (include "redan.callerVolumes" .) (include "redan.credentialVolumes" .) | fromYamlArray }}
  {{- $volumes = append $volumes (dict "name" "refusal" "emptyDir" (dict "sizeLimit" "1Mi")) }}
  {{- /* The hook runs before the upgrade, so this ConfigMap still holds the installed replica count. */}}
  {{- $installed := dict "name" (printf "%s-replicas" (include "redan.fullname" .)) }}
  volumes: {{ append $volumes (dict "name" "installed" "configMap" $installed) | toJson }}
{{- end }}

{{- define "redan.releaseArgs" -}}
- --name={{ include "redan.fullname" . }}
- --domain={{ include "redan.domain" . }}
- --replicas={{ .Values.replicaCount }}
- --port={{ include "redan.callerPort" . }}
{{- if .Values.auth.enabled }}
- --password-file=/run/secrets/redan/password
{{- end }}
{{- end }}

{{- /* Validates the settings before an install. Invalid settings would crash every pod, and a later upgrade could not
repair that: a rolling update waits for the first replaced pod to become ready, which needs a majority of the nodes to
be running. */}}
{{- define "redan.installPod" }}
metadata:
  {{- include "redan.hookMetadata" (list . "install" "pre-install") | nindent 2 }}
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 300
  # The chart's own service account does not exist yet.
  serviceAccountName: default
  containers:
    - name: check
      command: [python, -c, {{ .Files.Get "files/prepare.py" | toJson }}]
      args:
        - {{ printf "--settings=%s" (include "redan.toml" .) | toJson }}
      resources:
        {{- include "redan.shortResources" . | nindent 8 }}
{{- end }}

{{- /* Renders the metadata of a Helm hook. Takes (list CONTEXT NAME EVENTS). */}}
{{- define "redan.hookMetadata" -}}
name: {{ include "redan.fullname" (index . 0) }}-{{ index . 1 }}
namespace: {{ (index . 0).Release.Namespace | quote }}
labels:
  {{- include "redan.labels" (list (index . 0) "task") | nindent 2 }}
  redan/task: {{ index . 1 }}
annotations:
  helm.sh/hook: {{ index . 2 }}
  # After the secrets, which the check needs.
  helm.sh/hook-weight: "10"
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
  helm.sh/hook-output-log-policy: hook-failed
{{- end }}
