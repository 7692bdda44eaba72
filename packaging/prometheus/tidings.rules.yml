# Alert rules for Tidings. In prometheus.yml, add `rule_files: [tidings.rules.yml]` and scrape /metrics on
# the private listener under the job name `tidings`. If you run tidings-trader, scrape it too.
groups:
  - name: tidings
    rules:
      - alert: TidingsDown
        expr: up{job="tidings"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          action: "Check that the node is running (systemctl status tidings) and read the end of its log."
      - alert: TidingsStorageDegraded
        expr: tidings_storage_health < 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Storage on {{ $labels.instance }} is unhealthy"
          action: "GET /api/health/detailed gives the cause. Free disk space, or find out why the disk hangs. The node exits on its own if a restart would help."
      - alert: TidingsStartsAgain
        expr: resets(tidings_uptime_seconds[15m]) > 2
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times within 15 minutes"
          action: "Check the log for the cause of the exits. If storage fails on every start, see docs/trouble.md, A damaged store."
      - alert: TidingsDiskNearlyFull
        expr: tidings_storage_free_bytes < 512 * 1024 * 1024
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free; writes stop at 64 MiB"
          action: "Free disk space."
      - alert: TidingsClientsRefused
        expr: |
          sum by (instance) (rate(tidings_connects_total{outcome!="accepted"}[5m]))
            > 0.2 * sum by (instance) (rate(tidings_connects_total[5m])) and
          sum by (instance) (rate(tidings_connects_total[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 20 % of connection attempts to {{ $labels.instance }} are rejected"
          action: "Check the outcome label of tidings_connects_total: refused means invalid sessions; put_off means limits or storage problems."
      - alert: TidingsSlowReaders
        expr: sum by (instance) (rate(tidings_slow_readers_total[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is disconnecting clients that read too slowly"
          action: "Emit less to each client, use more conflation, or check whether the network to the clients is saturated."
      - alert: TidingsMailboxFull
        expr: tidings_mailbox_commands > 900
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} is overloaded"
          action: "The shard has more work than one core can handle. Add nodes or cores, or emit less."
      - alert: TidingsSlowToWrite
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(tidings_emit_write_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The p99 emit-to-write latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          action: "The shards are overloaded. Check tidings_mailbox_commands and CPU usage. Add nodes or cores, or emit less."
      - alert: TidingsApiFails
        expr: |
          sum by (instance) (rate(tidings_api_requests_total{status="5xx"}[5m]))
            > 0.05 * sum by (instance) (rate(tidings_api_requests_total[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 5 % of API requests to {{ $labels.instance }} fail"
          action: "Check the log and the storage health."
      - alert: TidingsHandlerPanics
        expr: increase(tidings_handler_panics_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A handler on {{ $labels.instance }} panicked"
          action: "This is a bug. Please report it and include the log."
      - alert: TidingsCertificateEnds
        expr: |
          tidings_tls_certificate_expires_seconds - time()
            < clamp_max((tidings_tls_certificate_expires_seconds - tidings_tls_certificate_starts_seconds) / 12, 7 * 86400)
            and tidings_tls_certificate_expires_seconds > 0
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.instance }} {{ if gt $value 0.0 }}ends in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}"
          action: "Renew it; the node shows new files by itself. The log says why it cannot, if it cannot."
      - alert: TidingsNoCertificate
        expr: tidings_tls_certificate_expires_seconds == 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no certificate: clients cannot connect over TLS"
          action: "Make sure that the CA can reach port 443 of every name in acme.domains. `certificate` in GET /api/health/detailed says why none was issued."
      - alert: TidingsCertificateNotYet
        expr: tidings_tls_certificate_starts_seconds > time()
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.instance }} is not valid yet: clients reject it"
          action: "Check the node's clock and the certificate's start date (tidings doctor)."
      - alert: TidingsCertificateNotTaken
        expr: tidings_tls_files_unusable == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot load its renewed certificate and still serves the old one"
          action: "Check the log. The chain and key must match, and the node's user must be able to read both."
      - alert: TidingsNoCertificateFromCa
        expr: tidings_acme_failures > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} failed {{ $value }} times to get a certificate from the CA"
          action: "Find the cause in the log or in `certificate` of GET /api/health/detailed. Fix it, then run tidings reload."
      - alert: TidingsNoQuorum
        expr: tidings_health_reason{reason="no_quorum"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot reach a majority of its cluster: recoverable events are not stored"
          action: "Run tidings cluster status. Start or replace the missing nodes, or repair the network. Restarting this node does not help."
      - alert: TidingsEventsNotKept
        expr: |
          tidings_health_reason{reason="events_not_kept"} == 1
            unless ignoring (reason) tidings_health_reason{reason="no_quorum"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot store recoverable events"
          action: "Run tidings cluster slots to find unreachable nodes, and tidings doctor to check the disk."
      - alert: TidingsNotJoined
        expr: tidings_health_reason{reason="not_joined"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not joined its cluster and is not serving clients"
          action: "Check the log and run tidings doctor to find the cause: seeds, network, cluster key or MTU."
      - alert: TidingsUnderCopied
        expr: tidings_history_under_copied_slots > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} slots of {{ $labels.instance }} are under-replicated: another failure may lose events"
          action: "Run tidings cluster slots. Restart or replace the missing nodes."
      - alert: TidingsHistoryCut
        expr: increase(tidings_history_cuts_total[15m]) > 0 and tidings_uptime_seconds > 900
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reset the history of some slots: affected clients are told that recovery failed"
          action: "All replicas of these slots were lost or could not be trusted; see docs/cluster.md, Recoverable rooms."
      - alert: TidingsHistoryFull
        expr: tidings_recovery_bytes > 0.9 * tidings_recovery_limit_bytes
        labels: { severity: warning }
        annotations:
          summary: "The event history on {{ $labels.instance }} uses {{ $value | humanize1024 }}B, over 90 % of recovery.memory"
          action: "Raise recovery.memory. At the limit the largest rooms lose events, so recovery can fail even for clients that reconnect in time."
      - alert: TidingsMemoryShedding
        expr: increase(tidings_memory_shed_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is near limits.memory and sheds load: {{ $labels.action }}"
          action: "See in tidings_memory_bytes what uses the memory, then add memory or a node; see docs/operations.md, Memory."
      - alert: TidingsNoBackend
        expr: tidings_backend_clients_waiting > 0 and tidings_backends == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} clients of {{ $labels.instance }} wait, and no Socket.IO server is linked"
          action: "Start the application, or see in its log why it is not linked; docs/moving.md."
      - alert: TidingsHookDown
        expr: tidings_hook_up == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Hook {{ $labels.url }} is not responding to {{ $labels.instance }}: clients are told that the application is unavailable"
          action: "GET /api/health/detailed gives the cause; see docs/hooks.md."
      # These three need no `for`, because the node waits 20 s before it reports them.
      - alert: TidingsSlotsUnsettled
        expr: tidings_health_reason{reason="slots_unsettled"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees slots without an owner or with several: their rooms may refuse or miss events"
          action: "Compare tidings cluster slots on all nodes, and restart the node that disagrees."
      - alert: TidingsGossipStuck
        expr: tidings_health_reason{reason="gossip_stuck"} == 1
        labels: { severity: critical }
        annotations:
          summary: "A linked node does not answer the gossip of {{ $labels.instance }}"
          action: "tidings_cluster_peer_gossip_age_seconds names that node. Restart it, or this one if no node answers."
      - alert: TidingsAddressUnreachable
        expr: tidings_health_reason{reason="address_unreachable"} == 1
        labels: { severity: critical }
        annotations:
          summary: "Other nodes cannot connect to the address that {{ $labels.instance }} advertises"
          action: "Check cluster.advertise and firewalls. If the machine's address has changed, update that setting and restart the node."
      - alert: TidingsPeerLost
        expr: tidings_cluster_peer_alive == 1 and (tidings_cluster_peer_linked == 0 or tidings_cluster_peer_in_step == 0)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.peer }} are both alive but not in sync"
          action: "Run tidings cluster status on both nodes. UDP between them may be blocked in one direction."
      - alert: TidingsPeerRelayed
        expr: tidings_cluster_peer_relayed == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches {{ $labels.peer }} only through another node"
          action: "Allow UDP in both directions between their cluster addresses; check firewalls and network policies. If the relaying node fails, they may be partitioned."
      - alert: TidingsPeerNetworkDegraded
        expr: tidings_cluster_peer_network_degraded == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The network from {{ $labels.instance }} to {{ $labels.peer }} is outside the supported range"
          action: "Run tidings cluster status for the packet loss and round trip; see docs/trouble.md, A slow or lossy network."
      - alert: TidingsPeerDrops
        expr: increase(tidings_cluster_dropped_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is dropping events for slow or lost peers"
          action: "A peer has crashed, was cut off, or is too slow for the emit rate; see tidings_cluster_peer_waiting_bytes."
      - alert: TidingsMongoDegraded
        expr: tidings_mongodb_health == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "MongoDB is degraded for {{ $labels.instance }}: clients with uncached sessions are told to retry"
          action: "GET /api/health/detailed gives the cause; see docs/mongodb.md, When MongoDB is in trouble."
      - alert: TidingsChangesMissed
        expr: increase(tidings_mongodb_stream_lost_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} missed changes on the change stream {{ $labels.stream }}"
          action: "No node read the stream for longer than MongoDB's oplog covers. Increase the oplog size."
      - alert: TidingsBrokerFails
        expr: |
          sum by (instance) (increase(tidings_trader_broker_requests_total{outcome="failed"}[10m]))
            > 0.05 * sum by (instance) (increase(tidings_trader_broker_requests_total[10m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "More than 5 % of broker requests from {{ $labels.instance }} fail"
          action: "GET /api/health/detailed on tidings-trader shows the affected account; see docs/brokers.md. No order is duplicated in the meantime."
      - alert: TidingsOrdersSlow
        expr: histogram_quantile(0.95, sum by (instance, le) (rate(tidings_trader_order_seconds_bucket[10m]))) > 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "5 % of orders on {{ $labels.instance }} wait longer than {{ $value | humanizeDuration }} before they are sent"
          action: "Orders arrive faster than the broker's rate limit allows; see requests_per_minute in docs/trading.md."
      - alert: TidingsOrdersRefused
        expr: increase(tidings_trader_orders_refused_total[1h]) > 0.05 * increase(tidings_trader_order_seconds_count[1h])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 5 % of orders on {{ $labels.instance }} were refused in the last hour"
          action: "Run tidings-trader why ORDER to see the broker's reason."
