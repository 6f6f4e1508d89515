# Prometheus configuration for one relay with metrics.listen = "127.0.0.1:7448". See docs/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alert rules depend on this job name.
  - job_name: zeolite
    static_configs:
      - targets: ["127.0.0.1:7448"]
