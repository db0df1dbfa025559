# prometheus.yml for the nodes of tls.yaml.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - redan-alerts.yaml

scrape_configs:
  - job_name: redan
    scheme: https
    tls_config: {ca_file: ca.crt}
    static_configs:
      - targets: [redan-1:7444, redan-2:7444, redan-3:7444]
        labels: {namespace: compose}
    # The alerts identify a node by the label `pod`, so set that to the container's name.
    relabel_configs:
      - source_labels: [__address__]
        regex: "([^:]+):.*"
        target_label: pod
