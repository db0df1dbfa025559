{{- include "redan.addDefaults" . -}}
# Changing this ConfigMap does not restart pods. Node settings are in pod annotations; see statefulset.yaml.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "redan.fullname" . }}-replicas
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "node") | nindent 4 }}
data:
  replicas: {{ .Values.replicaCount | quote }}
  {{- if include "redan.isSharded" . }}
  shards: {{ .Values.shards | quote }}
  {{- end }}
  {{- with (.Values.recover | default dict).from }}
  {{- if not $.Values.persistence.enabled }}
  {{- fail "recover.from needs persistence.enabled: the data would go with the pod" }}
  {{- end }}
  recover: {{ . | quote }}
  {{- end }}
{{- /* Pods created by earlier chart versions read their settings from the "-settings" ConfigMap. If it is installed,
render it again unchanged, so that Helm does not delete it before all those pods have been replaced. */}}
{{- $name := printf "%s-settings" (include "redan.fullname" .) }}
{{- $old := include "redan.installedObject" (list . "v1" "ConfigMap" $name) | fromYaml }}
{{- $set := include "redan.installed" . | fromYaml }}
{{- $isOld := dig "spec" "template" "metadata" "annotations" "checksum/settings" "" $set }}
{{- $isUpdating := ne (dig "status" "currentRevision" "" $set) (dig "status" "updateRevision" "" $set) }}
{{- if and (hasKey ($old.data | default dict) "start.py") (or $isOld $isUpdating) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "node") | nindent 4 }}
data: {{ toJson $old.data }}
{{- end }}
