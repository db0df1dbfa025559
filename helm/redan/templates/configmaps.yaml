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
