{{- include "redan.addDefaults" . -}}
{{- $tls := include "redan.clientTlsSecret" . -}}
{{- $plain := not .Values.clientTls.only -}}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "redan.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "node") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "redan.allNodes" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Traffic between the nodes of this release.
    - from:
        - podSelector:
            matchLabels:
              {{- include "redan.allNodes" . | nindent 14 }}
      ports:
        - port: grpc-peer
        - port: {{ $plain | ternary "grpc-client" "grpc-tls" }}
    # The check before an upgrade, which tries the new credentials.
    - from:
        - podSelector:
            matchLabels:
              {{- include "redan.selector" (list . "task") | nindent 14 }}
              redan/task: check
      ports:
        - port: grpc-peer
    # Clients, and the jobs of this release.
    - ports:
        {{- if $plain }}
        - port: resp
        - port: cluster
        - port: grpc-client
        {{- end }}
        {{- if $tls }}
        - port: resp-tls
        - port: cluster-tls
        - port: grpc-tls
        {{- end }}
      {{- with .Values.networkPolicy.clientsFrom }}
      from:
        - podSelector:
            matchLabels:
              {{- include "redan.selector" (list $ "task") | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
    # Console, metrics and probes.
    - ports:
        {{- if $plain }}
        - port: http-admin
        {{- end }}
        {{- if $tls }}
        - port: https-admin
        {{- end }}
      {{- with .Values.networkPolicy.adminFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
