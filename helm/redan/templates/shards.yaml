{{- include "redan.addDefaults" . -}}
{{- if include "redan.isSharded" . }}
apiVersion: v1
kind: Pod
{{- include "redan.pod" (list . "task" (print (include "redan.rebalanceHook" .) (include "redan.shardsPod" (list . "rebalance")))) | nindent 0 }}
{{- /* Job that enables sharding (`redan ctl shard prepare`) in a new release. In an upgrade it has nothing to do,
because the pre-upgrade check refuses to add shards to a cluster that is not prepared yet. It cannot be a hook: `helm
--wait` runs post-install hooks only once all pods are ready, and the pods of shards other than 0 do not become ready
until this job has run. */}}
{{- $pod := include "redan.pod" (list . "task" (include "redan.shardsPod" (list . "prepare"))) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A job's pod template is immutable, so a changed template needs a new job name.
  name: {{ include "redan.fullname" . }}-prepare-{{ sha256sum $pod | trunc 5 }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "task") | nindent 4 }}
spec:
  backoffLimit: 2
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{- define "redan.rebalanceHook" }}
metadata:
  {{- include "redan.hookMetadata" (list . "rebalance" "post-install,post-upgrade,post-rollback") | nindent 2 }}
{{- end }}

{{- /* Renders the pod that runs one step of adding shards. Takes (list CONTEXT STEP). */}}
{{- define "redan.shardsPod" }}
{{- $step := index . 1 }}
{{- with index . 0 }}
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 86400
  containers:
    - name: {{ $step }}
      command: [python, -c, {{ .Files.Get "files/add_shards.py" | toJson }}]
      args:
        - {{ $step }}
        - --shards={{ .Values.shards }}
        - --name={{ include "redan.fullname" . }}
        {{- include "redan.callerArgs" . | trim | nindent 8 }}
      resources:
        {{- include "redan.shortResources" . | nindent 8 }}
  {{- with include "redan.callerAccess" . }}{{ trimPrefix "\n" . | nindent 2 }}{{ end }}
{{- end }}
{{- end }}
