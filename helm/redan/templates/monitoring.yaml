{{- include "redan.addDefaults" . -}}
{{- $monitoring := .Values.monitoring -}}
{{- if and $monitoring.serviceMonitor.enabled $monitoring.podMonitor.enabled }}
{{- fail "monitoring: serviceMonitor and podMonitor would count every node twice; enable one of them" }}
{{- end }}
{{- if $monitoring.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "redan.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "node") | nindent 4 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Scrapes through the service that lists every node, ready or not.
  selector:
    matchLabels:
      {{- include "redan.selector" (list . "peers") | nindent 6 }}
  endpoints:
    - path: /metrics
      {{- include "redan.scrapePort" . | nindent 6 }}
      interval: {{ $monitoring.serviceMonitor.interval }}
{{- end }}
{{- if $monitoring.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "redan.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "node") | nindent 4 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "redan.allNodes" . | nindent 6 }}
  podMetricsEndpoints:
    - path: /metrics
      {{- include "redan.scrapePort" . | nindent 6 }}
      interval: {{ $monitoring.podMonitor.interval }}
{{- end }}
{{- if $monitoring.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "redan.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "node") | nindent 4 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    {{- $file := .Files.Get "files/alerts.yaml" | fromYaml }}
    {{- range $group := $file.groups }}
    - name: {{ $group.name }}
      rules:
        {{- range $rule := $group.rules }}
        - alert: {{ $rule.alert }}
          expr: {{ $rule.expr | toJson }}
          for: {{ $rule.for }}
          labels:
            {{- toYaml $rule.labels | nindent 12 }}
          annotations:
            summary: {{ $rule.annotations.summary | toJson }}
            description: {{ $rule.annotations.description | toJson }}
            {{- with $monitoring.prometheusRule.runbookUrl }}
            runbook_url: {{ . }}{{ $rule.annotations.runbook }}
            {{- end }}
        {{- end }}
    {{- end }}
{{- end }}
{{- if $monitoring.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "redan.fullname" . }}-dashboard
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "node") | nindent 4 }}
    {{- with $monitoring.dashboard.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with $monitoring.dashboard.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  redan.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
