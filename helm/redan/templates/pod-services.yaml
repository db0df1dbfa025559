{{- include "redan.addDefaults" . -}}
{{- if include "redan.podServices" . }}
{{- /* One Service per pod gives each node a stable IP address for its peers (see the setting peer_alias_domain). The
pod's own DNS name is not enough: a replaced pod gets a new IP address, and DNS caches keep the old one for up to 30 s.

Services are created for the maximum of 7 pods per shard, whatever replicaCount is. Otherwise, when the cluster grows,
nodes could look up a new member before Helm has created its Service, and the negative DNS result would also be cached
for up to 30 s. */}}
{{- range $shard := until (int .Values.shards) }}
{{- $context := set (omit $) "Shard" $shard }}
{{- range $ordinal := until 7 }}
{{- $pod := printf "%s-%d" (include "redan.setName" $context) $ordinal }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod | quote }}
  namespace: {{ $.Release.Namespace | quote }}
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
