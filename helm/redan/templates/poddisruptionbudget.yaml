{{- include "redan.addDefaults" . -}}
{{- if and .Values.podDisruptionBudget.enabled (gt (int .Values.replicaCount) 1) }}
{{- range $shard := until (int .Values.shards) }}
{{- with set (omit $) "Shard" $shard }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "redan.setName" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "node") | nindent 4 }}
spec:
  # A majority of the pods that the StatefulSet has at the moment: 2 of 3, 3 of 5, 4 of 7. A new node is not ready until
  # it votes, so that is also a majority of the voters while the cluster grows.
  minAvailable: 51%
  selector:
    matchLabels:
      {{- include "redan.selector" (list . "node") | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
