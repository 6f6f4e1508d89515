# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
tests:
  - name: no alert fires for a healthy relay with short faults
    interval: 1m
    input_series:
      - { series: 'up{job="zeolite"}', values: 1x400 }
      - { series: 'zeolite_store_writable', values: 1x400 }
      - { series: 'zeolite_store_file_bytes', values: 95x400 }
      - { series: 'zeolite_store_room_bytes', values: 50x400 }
      - { series: 'zeolite_healthy', values: 1x387 0x13 }
      - { series: 'zeolite_problem{condition="search_stalled",severity="error"}', values: 0x387 1x13 }
      - { series: 'zeolite_problem{condition="access_widened",severity="warning"}', values: 0x334 1x66 }
      - { series: 'zeolite_publish_seconds_count', values: 0+600x400 }
      - { series: 'zeolite_events_bytes_max', values: 1600x400 }
      - { series: 'zeolite_evicted_bytes_total', values: 0x300 100x100 }
      - { series: 'zeolite_store_capacity_bytes', values: 100x400 }
      - { series: 'process_start_time_seconds{job="zeolite"}', values: 1x380 2x20 }
      - { series: 'zeolite_connections', values: 50x400 }
      - { series: 'zeolite_connections_max', values: 100x400 }
      - { series: 'zeolite_clients_shed_total', values: 7x400 }
      - { series: 'zeolite_policy_faults_total', values: 0x388 1x12 }
      - { series: 'zeolite_mirror_connected', values: 1x385 0x15 }
      - { series: 'zeolite_mirror_live', values: 1x300 0x100 }
      - { series: 'zeolite_mirror_upstream_unread', values: 0x385 1x15 }
      - { series: 'zeolite_mirror_people_unread{who="follows"}', values: 3x400 }
      - { series: 'zeolite_cluster_not_ready', values: 0x387 1x13 }
      - { series: 'zeolite_cluster_unreachable_nodes', values: 0x387 1x13 }
      - { series: 'zeolite_publish_seconds_bucket{le="0.1"}', values: 0+9x400 }
      - { series: 'zeolite_publish_seconds_bucket{le="5"}', values: 0+9x400 }
      - { series: 'zeolite_publish_seconds_bucket{le="+Inf"}', values: 0+9x400 }
      - { series: 'zeolite_delivery_seconds_bucket{le="0.1"}', values: 0+9x400 }
      - { series: 'zeolite_delivery_seconds_bucket{le="5"}', values: 0+9x400 }
      - { series: 'zeolite_delivery_seconds_bucket{le="+Inf"}', values: 0+9x400 }
      - { series: 'zeolite_query_seconds_bucket{le="0.1"}', values: 0+9x400 }
      - { series: 'zeolite_query_seconds_bucket{le="5"}', values: 0+9x400 }
      - { series: 'zeolite_query_seconds_bucket{le="+Inf"}', values: 0+9x400 }
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 390m
        exp_samples: []
  - name: every alert fires for a broken relay
    interval: 1m
    input_series:
      - { series: 'up{job="zeolite"}', values: 0x400 }
      - { series: 'zeolite_store_writable', values: 0x400 }
      - { series: 'zeolite_store_file_bytes', values: 67x400 }
      - { series: 'zeolite_store_room_bytes', values: 0x400 }
      - { series: 'zeolite_healthy{instance="alone"}', values: 0x400 }
      - { series: 'zeolite_problem{condition="search_stalled",severity="error"}', values: 1x400 }
      - { series: 'zeolite_problem{condition="access_widened",severity="warning"}', values: 1x400 }
      - { series: 'zeolite_problem{condition="store_full",severity="error"}', values: 1x400 }
      - { series: 'zeolite_publish_seconds_count', values: 0+6x370 2220+600x30 }
      - { series: 'zeolite_events_bytes_max', values: 1600x400 }
      - { series: 'zeolite_evicted_bytes_total', values: 0x200 100x100 200x100 }
      - { series: 'zeolite_store_capacity_bytes', values: 100x400 }
      - { series: 'process_start_time_seconds{job="zeolite"}', values: 1+1x400 }
      - { series: 'zeolite_connections', values: 95x400 }
      - { series: 'zeolite_connections_max', values: 100x400 }
      - { series: 'zeolite_clients_shed_total', values: 0+1x400 }
      - { series: 'zeolite_policy_faults_total', values: 0+1x400 }
      - { series: 'zeolite_mirror_connected{mirror="away"}', values: 0x400 }
      - { series: 'zeolite_mirror_live', values: 0x400 }
      - { series: 'zeolite_mirror_upstream_unread{mirror="pair"}', values: 1x400 }
      - { series: 'zeolite_mirror_people_unread{mirror="people",who="named"}', values: 1x400 }
      - { series: 'zeolite_cluster_not_ready', values: 1x400 }
      - { series: 'zeolite_cluster_unreachable_nodes', values: 1x400 }
      - { series: 'zeolite_publish_seconds_bucket{le="0.1"}', values: 0x400 }
      - { series: 'zeolite_publish_seconds_bucket{le="5"}', values: 0+9x400 }
      - { series: 'zeolite_publish_seconds_bucket{le="+Inf"}', values: 0+9x400 }
      - { series: 'zeolite_delivery_seconds_bucket{le="0.1"}', values: 0x400 }
      - { series: 'zeolite_delivery_seconds_bucket{le="5"}', values: 0+9x400 }
      - { series: 'zeolite_delivery_seconds_bucket{le="+Inf"}', values: 0+9x400 }
      - { series: 'zeolite_query_seconds_bucket{le="0.1"}', values: 0x400 }
      - { series: 'zeolite_query_seconds_bucket{le="5"}', values: 0+9x400 }
      - { series: 'zeolite_query_seconds_bucket{le="+Inf"}', values: 0+9x400 }
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 390m
        exp_samples: [{ value: 21 }]
  - name: a warning fires after an hour, unless it has an alert of its own
    interval: 1m
    input_series:
      - { series: 'zeolite_problem{condition="certificate_expiring",severity="warning"}', values: 1x70 }
      - { series: 'zeolite_problem{condition="messages_public",severity="warning"}', values: 1x70 }
      - { series: 'zeolite_problem{condition="access_widened",severity="warning"}', values: 0x10 1x60 }
      - { series: 'zeolite_problem{condition="store_nearly_full",severity="warning"}', values: 1x70 }
    promql_expr_test:
      - expr: count by (alertname, condition) (ALERTS{alertstate="firing"})
        eval_time: 61m
        exp_samples:
          - { labels: '{alertname="ZeoliteLastingWarning",condition="certificate_expiring"}', value: 1 }
          - { labels: '{alertname="ZeoliteLastingWarning",condition="messages_public"}', value: 1 }
  - name: of two upstreams, only the unread one is named
    interval: 1m
    input_series:
      - { series: 'zeolite_mirror_connected{mirror="a.example"}', values: 1x400 }
      - { series: 'zeolite_mirror_live{mirror="a.example"}', values: 0x400 }
      - { series: 'zeolite_mirror_upstream_unread{mirror="a.example",upstream="wss://a.example"}', values: 0x400 }
      - { series: 'zeolite_mirror_upstream_unread{mirror="a.example",upstream="wss://b.example"}', values: 1x400 }
    promql_expr_test:
      - expr: count by (alertname, upstream) (ALERTS{alertstate="firing"})
        eval_time: 390m
        exp_samples:
          - { labels: '{alertname="ZeoliteUpstreamUnread",upstream="wss://b.example"}', value: 1 }
  - name: one burst, and a busy relay without history, are no flood
    interval: 1m
    input_series:
      - { series: 'zeolite_publish_seconds_count{instance="burst"}', values: 0x30 5000x30 }
      - { series: 'zeolite_over_budget_total{instance="burst",what="events"}', values: 0x30 5000x30 }
      - { series: 'zeolite_publish_seconds_count{instance="busy"}', values: 90000+900x60 }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 60m
        exp_samples: []
  - name: an optional target is down only if it has responded before
    interval: 1m
    input_series:
      - { series: 'up{job="zeolite",instance="absent",optional="true"}', values: 0x20 }
      - { series: 'up{job="zeolite",instance="crashed",optional="true"}', values: 1x10 0x10 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="ZeoliteDown",alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{instance="crashed"}', value: 1 }
