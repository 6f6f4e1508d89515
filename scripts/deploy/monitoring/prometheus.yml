# Prometheus configuration for one relay and one mirror service. See docs/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alert rules depend on this job name.
  - job_name: zeolite
    static_configs:
      # The relay's metrics port, which `zeolite-relay status` shows.
      - targets: ["127.0.0.1:7448"]
      # The --listen address of each zeolite-mirror. Not every machine runs one, so ZeoliteDown ignores an
      # optional target that has not responded in the last week.
      - targets: ["127.0.0.1:7449"]
        labels: { optional: "true" }
