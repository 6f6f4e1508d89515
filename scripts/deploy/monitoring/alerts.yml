# Alert rules for Prometheus. See docs/monitoring.md.
groups:
  - name: zeolite
    rules:
      - alert: ZeoliteDown
        expr: up{job="zeolite"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Read the log of the relay. If it runs, check metrics.listen.

      - alert: ZeoliteUnhealthy
        # A relay that tries again can be healthy for a moment. ZeoliteNodeNotReady gives a node more time.
        expr: avg_over_time(zeolite_healthy[2m]) < 0.5 unless max_over_time(zeolite_cluster_not_ready[2m]) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses all new events"
          description: /health has the reason. See docs/monitoring.md#check-the-health

      - alert: ZeoliteUsersAffected
        # The excluded conditions have more specific alerts in this file.
        expr: >-
          zeolite_problem{severity="error", condition!~"(store|plugin|node|nodes|mirror|history|connections|client_memory)_.*"} == 1
          unless ignoring (condition, severity) zeolite_healthy == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.condition }}"
          description: The status command shows the cause and the remedy. See docs/reference/problems.md

      - alert: ZeoliteStoreNotWritable
        # A mirror between two relays has no store.
        expr: avg_over_time(zeolite_store_writable[2m]) < 0.5 and zeolite_store_file_bytes > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} stores no events"
          description: The store is full or damaged, or its disk fails. /health has the reason.

      - alert: ZeoliteStoreNearlyFull
        expr: zeolite_store_room_bytes / (zeolite_store_capacity_bytes > 0) < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less than 10 % of its store left for new events"
          description: Enlarge the disk or store.map_bytes, or set store.events_bytes_max.

      - alert: ZeoliteEventFlood
        # Clients publish five times as much as usual, or keep exceeding their rates. Neither depends on
        # their keys or connections, and the events of mirrors and imports do not count.
        expr: >-
          (rate(zeolite_publish_seconds_count[5m]) > 2)
          > 5 * quantile_over_time(0.5, rate(zeolite_publish_seconds_count[5m])[1d:1m] offset 10m)
          or sum without (what) (rate(zeolite_over_budget_total{what="events"}[5m])) > 1
        # Longer than the window, so that a single burst is no flood.
        for: 6m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} gets a flood of events"
          description: Find the address, block it and remove its events. See docs/moderation.md#stop-a-wave-of-spam

      - alert: ZeoliteHistoryShrinking
        expr: increase(zeolite_evicted_bytes_total[12h]) / (zeolite_events_bytes_max > 0) > 0.1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has removed over 10 % of its history within 12 hours"
          description: New events push out the oldest. Look for a flood, an import or a mirror. Lower clients.stored_bytes_per_day, or raise store.events_bytes_max.

      - alert: ZeoliteRestarting
        expr: changes(process_start_time_seconds{job="zeolite"}[30m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} restarts again and again"
          description: Read the log of the relay, and that of the system for a lack of memory.

      - alert: ZeoliteConnectionsNearLimit
        expr: zeolite_connections / zeolite_connections_max > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} will soon refuse connections"
          description: Raise server.connections_max and the limit on open files, or set clients.connections_max.

      - alert: ZeoliteClientsShed
        expr: increase(zeolite_clients_shed_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} closes clients for lack of memory"
          description: Raise server.client_memory_bytes_max, or block the addresses that use most.

      - alert: ZeolitePublishingSlow
        expr: histogram_quantile(0.9, rate(zeolite_publish_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over a second to answer events"
          description: Look at zeolite_commit_seconds (the disk), zeolite_policy_seconds and the CPU time.

      - alert: ZeoliteDeliverySlow
        expr: histogram_quantile(0.9, rate(zeolite_delivery_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over 250 ms to deliver events"
          description: Look at the CPU time and zeolite_policy_seconds. Limit floods with clients.events_per_s.

      - alert: ZeoliteQueriesSlow
        expr: histogram_quantile(0.5, rate(zeolite_query_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over a second for most queries"
          description: If zeolite_query_slice_seconds is high, add memory for the file cache. Else see docs/moderation.md#find-expensive-requests

      - alert: ZeolitePolicyProgramFailing
        expr: increase(zeolite_policy_faults_total{fault!="garbage"}[5m]) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a failing policy program ({{ $labels.fault }})"
          description: Events are refused meanwhile, unless policy.plugin_fail is "open". The log has the reason.

      - alert: ZeoliteMirrorDisconnected
        expr: zeolite_mirror_connected == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no connection for the mirror {{ $labels.mirror }}"
          description: The log has the reason. The mirror catches up when the upstream is back.

      - alert: ZeoliteUpstreamUnread
        expr: zeolite_mirror_upstream_unread == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot read {{ $labels.upstream }}"
          description: zeolite-relay status and the log have the reason. The mirror keeps trying.

      - alert: ZeolitePersonUnread
        expr: zeolite_mirror_people_unread{who="named"} > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} can read none of the relays of {{ $value }} of the people that it backs up"
          description: zeolite-relay status and the log name the person and the relays.

      - alert: ZeoliteMirrorBehind
        # The three alerts above name the cause, where they apply.
        expr: >-
          zeolite_mirror_live == 0
          unless zeolite_mirror_connected == 0
          unless ignoring (upstream) zeolite_mirror_upstream_unread == 1
          unless ignoring (who) zeolite_mirror_people_unread{who="named"} > 0
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: "The mirror {{ $labels.mirror }} of {{ $labels.instance }} has not caught up"
          description: The first copy of a large relay can take this long. Check that zeolite_mirror_events_total rises, and whether zeolite_mirror_findings names a failure.

      - alert: ZeoliteNodeNotReady
        expr: zeolite_cluster_not_ready == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is behind its cluster, or NATS is unreachable"
          description: /health says which, and the log has the reason.

      - alert: ZeoliteNodeUnreachable
        expr: zeolite_cluster_unreachable_nodes > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not reach all other nodes"
          description: The log names them, with the reason.
