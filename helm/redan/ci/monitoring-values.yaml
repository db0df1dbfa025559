# Scraped by the Prometheus operator, with alerts, a dashboard, and fresh snapshots for copies of the volumes.
monitoring:
  labels:
    release: prometheus
  serviceMonitor:
    enabled: true
  prometheusRule:
    enabled: true
    runbookUrl: https://docs.example.com/redan/trouble
  dashboard:
    enabled: true
    annotations:
      grafana_folder: Databases
snapshots:
  enabled: true
extraObjects:
  - apiVersion: v1
    kind: ConfigMap
    metadata:
      name: beside-redan
      namespace: redan
    data:
      written: as a map
  - |
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: {{ include "redan.fullname" . }}-extra
      namespace: {{ .Release.Namespace | quote }}
    data:
      written: as a text
