# Alert rules for Prometheus. See docs/monitoring.md.
groups:
  - name: zeolite
    rules:
      - alert: ZeoliteDown
        # prometheus.yml lists the mirror service as optional, because not every machine runs one.
        expr: up{job="zeolite"} == 0 unless max_over_time(up{optional="true"}[7d]) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: Check its log. If it is running, compare the target with the metrics URL in the relay's status, or with the mirror's --listen.

      - alert: ZeoliteUnhealthy
        # Averaged, because a relay that is retrying can look healthy for a moment. Cluster nodes that are not ready
        # are left to ZeoliteNodeNotReady, which allows them more time.
        expr: avg_over_time(zeolite_healthy[2m]) < 0.5 unless max_over_time(zeolite_cluster_not_ready[2m]) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is rejecting all new events"
          description: /health gives the reason. See docs/monitoring.md#check-the-health

      - alert: ZeoliteUsersAffected
        # The excluded conditions have more specific alerts in this file.
        expr: >-
          zeolite_problem{severity="error", condition!~"(store|plugin|node|nodes|mirror|connections|client_memory)_.*"} == 1
          unless ignoring (condition, severity) zeolite_healthy == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports the problem {{ $labels.condition }}"
          description: Run zeolitectl status for the cause and the remedy. See docs/reference/problems.md

      - alert: ZeoliteLastingWarning
        # ZeoliteStoreNearlyFull covers the excluded condition.
        expr: zeolite_problem{severity="warning", condition!="store_nearly_full"} == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has reported the warning {{ $labels.condition }} for an hour"
          description: Run zeolitectl status for the cause and the remedy. See docs/reference/problems.md

      - alert: ZeoliteStoreNotWritable
        # A mirror between two relays has no store.
        expr: avg_over_time(zeolite_store_writable[2m]) < 0.5 and zeolite_store_file_bytes > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot store events"
          description: The store is full or corrupt, or the disk is failing. /health gives the reason.

      - alert: ZeoliteStoreNearlyFull
        expr: zeolite_store_room_bytes / (zeolite_store_capacity_bytes > 0) < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less than 10% of its store capacity left for new events"
          description: Add disk space, raise store.map_bytes, or set store.events_bytes_max.

      - alert: ZeoliteEventFlood
        # Clients are publishing five times as much as usual, or keep exceeding their rate limits. Neither test depends
        # on which keys or connections they use. Events from mirrors and imports do not count.
        expr: >-
          (rate(zeolite_publish_seconds_count[5m]) > 2)
          > 5 * quantile_over_time(0.5, rate(zeolite_publish_seconds_count[5m])[1d:1m] offset 10m)
          or sum without (what) (rate(zeolite_over_budget_total{what="events"}[5m])) > 1
        # Longer than the window, so that a single burst does not count as a flood.
        for: 6m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is being flooded with events"
          description: Find the IP address, block it and remove its events. See docs/moderation.md#stop-a-wave-of-spam

      - alert: ZeoliteHistoryShrinking
        expr: increase(zeolite_evicted_bytes_total[12h]) / (zeolite_events_bytes_max > 0) > 0.1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has evicted over 10% of its history within 12 hours"
          description: New events are pushing out the oldest ones. Look for a flood, an import or a mirror. Lower clients.stored_bytes_per_day, or raise store.events_bytes_max.

      - alert: ZeoliteRestarting
        expr: changes(process_start_time_seconds{job="zeolite"}[30m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          description: Check the relay's log, and check the system log for out-of-memory kills.

      - alert: ZeoliteConnectionsNearLimit
        expr: zeolite_connections / zeolite_connections_max > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is close to its connection limit"
          description: Raise server.connections_max and the open file limit, or set clients.connections_max.

      - alert: ZeoliteClientsShed
        expr: increase(zeolite_clients_shed_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is disconnecting clients to free memory"
          description: Raise server.client_memory_bytes_max, or block the IP addresses that use the most memory.

      - alert: ZeolitePublishingSlow
        expr: histogram_quantile(0.9, rate(zeolite_publish_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over a second to acknowledge events"
          description: Check zeolite_commit_seconds (disk latency), zeolite_policy_seconds and CPU usage.

      - alert: ZeoliteDeliverySlow
        expr: histogram_quantile(0.9, rate(zeolite_delivery_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over 250 ms to deliver events"
          description: Check CPU usage and zeolite_policy_seconds. Limit floods with clients.events_per_s.

      - alert: ZeoliteQueriesSlow
        expr: histogram_quantile(0.5, rate(zeolite_query_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over a second for most queries"
          description: If zeolite_query_slice_seconds is high, add memory for the page cache. Otherwise see docs/moderation.md#find-expensive-requests

      - alert: ZeolitePolicyProgramFailing
        expr: increase(zeolite_policy_faults_total{fault!="garbage"}[5m]) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a failing write policy plugin ({{ $labels.fault }})"
          description: Events are rejected until it recovers, unless policy.plugin_fail is "open". The log gives the reason.

      - alert: ZeoliteMirrorDisconnected
        expr: zeolite_mirror_connected == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Mirror {{ $labels.mirror }} on {{ $labels.instance }} is disconnected"
          description: The log gives the reason. The mirror will catch up once the upstream is back.

      - alert: ZeoliteUpstreamUnread
        expr: zeolite_mirror_upstream_unread == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot read from {{ $labels.upstream }}"
          description: zeolitectl status and the log give the reason. The mirror keeps retrying.

      - alert: ZeolitePersonUnread
        expr: zeolite_mirror_people_unread{who="named"} > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot read from any relay for {{ $value }} of the people it backs up"
          description: zeolitectl status and the log name the person and the relays.

      - alert: ZeoliteMirrorBehind
        # Suppressed when one of the three alerts above applies, since those identify the cause.
        expr: >-
          zeolite_mirror_live == 0
          unless zeolite_mirror_connected == 0
          unless ignoring (upstream) zeolite_mirror_upstream_unread == 1
          unless ignoring (who) zeolite_mirror_people_unread{who="named"} > 0
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: "Mirror {{ $labels.mirror }} on {{ $labels.instance }} has not caught up"
          description: The initial sync of a large relay can take this long. Check that zeolite_mirror_events_total is increasing, and whether zeolite_mirror_findings reports a failure.

      - alert: ZeoliteNodeNotReady
        expr: zeolite_cluster_not_ready == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is lagging behind its cluster, or cannot reach NATS"
          description: /health says which, and the log gives the reason.

      - alert: ZeoliteNodeUnreachable
        expr: zeolite_cluster_unreachable_nodes > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach some of the other nodes"
          description: The log lists the unreachable nodes and the reason.
