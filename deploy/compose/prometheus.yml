# Prometheus beside the three nodes of compose.yaml. The alerts are those of the chart.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - redan-alerts.yaml

scrape_configs:
  - job_name: redan
    static_configs:
      - targets: [redan-1:7402, redan-2:7402, redan-3:7402]
        labels: {namespace: compose}
    # The alerts identify a node by the label `pod`, so set that to the container's name.
    relabel_configs:
      - source_labels: [__address__]
        regex: "([^:]+):.*"
        target_label: pod
