{{- include "redan.addDefaults" . -}}
{{- if include "redan.podServices" . }}
{{- /* One Service per pod, as a stable peer address (peer_alias_domain). A replaced pod gets a new IP address, and DNS
caches keep the old one for up to 30 s. Services exist for every pod that the schema allows, because nodes look up a new
member before Helm would create its Service, and negative DNS results are cached as long. */}}
{{- range $shard := until (int .Values.shards) }}
{{- $context := set (omit $) "Shard" $shard }}
{{- range $ordinal := until 7 }}
{{- $pod := printf "%s-%d" (include "redan.setName" $context) $ordinal }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "redan.labels" (list $ "pod") | nindent 4 }}
spec:
  # A node becomes ready only by talking to the others.
  publishNotReadyAddresses: true
  selector:
    {{- include "redan.selector" (list $context "node") | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    # Declared as plain TCP, or a service mesh would route by the HTTP/2 authority, which is the pod's own name.
    - name: tcp-peer
      port: 7401
      targetPort: grpc-peer
      protocol: TCP
{{- end }}
{{- end }}
{{- end }}
