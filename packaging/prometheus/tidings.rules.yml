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
      - alert: TidingsNoNodes
        expr: absent(up{job="tidings"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus finds no Tidings node"
          action: "Start the nodes; in Kubernetes, kubectl describe pod says why one is pending. If they are running, scrape them under the job name tidings."
      # The range keeps one failed scrape from restarting the wait.
      - alert: TidingsNodesMissing
        expr: last_over_time(tidings_cluster_missing_nodes[2m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The cluster of {{ $labels.instance }} lacks {{ $value }} of its nodes"
          action: "Run tidings cluster status. Start or replace the missing nodes, or lower cluster.size."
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
      # The second half covers a quiet node that accepts nobody, for the causes without an alert of their own.
      - alert: TidingsClientsRefused
        expr: |
          sum without (outcome, cause) (rate(tidings_connects_total{outcome!="accepted"}[5m]) or rate(tidings_handshakes_refused_total[5m]))
            > 0.2 * (sum without (outcome, cause) (rate(tidings_connects_total[5m]) or rate(tidings_handshakes_refused_total[5m])) > 1)
          or (sum without (cause) (rate(tidings_handshakes_refused_total{cause=~"origin|path|transport|version"}[5m])) > 0.1
            and ignoring (outcome) rate(tidings_connects_total{outcome="accepted"}[5m]) == 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 20 % of connection attempts to {{ $labels.instance }} are rejected"
          action: "The log names the cause and its setting; tidings doctor shows only refused handshakes. In tidings_connects_total, refused means invalid sessions; put_off means limits or storage problems."
      - alert: TidingsNodeFull
        expr: rate(tidings_handshakes_refused_total{cause="connection_limit"}[5m]) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is at its connection limit and turns new clients away"
          action: "Raise limits.connections, or add a node. tidings doctor checks the limit on open files."
      # A node reserves 256 files for itself.
      - alert: TidingsOutOfFiles
        expr: process_open_fds{job="tidings"} >= process_max_fds - 256
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is running out of open files: at the limit it closes new connections"
          action: "Raise the limit with LimitNOFILE= or ulimit -Hn and restart the node, or add a node; see docs/limits.md, Open files."
      - alert: TidingsProxyNotTrusted
        expr: |
          rate(tidings_handshakes_refused_total{cause=~"scheme|private_address_rate|.*_proxy_header"}[5m])
            > ignoring (cause, outcome) group_left 0.05 * rate(tidings_connects_total{outcome="accepted"}[5m])
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} turns away clients that seem to come through a proxy: {{ $labels.cause }}"
          action: "Run tidings doctor. List the proxy in http.trusted_proxies. It must send X-Forwarded-For and X-Forwarded-Proto, or the PROXY header if http.proxy_protocol is set."
      - alert: TidingsSubscriptionsFail
        expr: |
          sum without (outcome) (rate(tidings_subscriptions_total{outcome="failed"}[5m]))
            > 0.01 * sum without (outcome) (rate(tidings_subscriptions_total[5m]))
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "More than 1 % of subscriptions on {{ $labels.instance }} fail"
          action: "tidings doctor names the channel, and tidings tail shows the error. Check the channel's hook or snapshot, and limits.memory."
      - alert: TidingsSubscriptionsRefused
        expr: |
          sum without (outcome) (rate(tidings_subscriptions_total{outcome="refused"}[5m]))
            > 0.5 * (sum without (outcome) (rate(tidings_subscriptions_total[5m])) > 0.1)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Most subscriptions on {{ $labels.instance }} are refused"
          action: "tidings tail shows why. Compare the clients' requests and claims with [channels] and [limits]."
      - alert: TidingsSlowReaders
        expr: sum without (shard) (rate(tidings_slow_readers_total[5m])) > 1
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
          histogram_quantile(0.99, rate(tidings_emit_write_seconds_bucket[5m])) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The p99 emit-to-write latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          action: "The shards are overloaded. Check tidings_mailbox_commands and CPU usage. Add nodes or cores, or emit less."
      - alert: TidingsApiFails
        expr: |
          sum without (status) (rate(tidings_api_requests_total{status="5xx"}[5m]))
            > 0.05 * sum without (status) (rate(tidings_api_requests_total[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 5 % of API requests to {{ $labels.instance }} fail"
          action: "Check the log and the storage health."
      - alert: TidingsApiKeyRefused
        expr: rate(tidings_api_keys_refused_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps rejecting API requests for their key"
          action: "An application uses a wrong or revoked key, so its events are not sent. Give it a current one; see tidings key list."
      - alert: TidingsHandlerPanics
        expr: |
          increase(tidings_handler_panics_total[15m]) > 0
            or (tidings_handler_panics_total > 0 and ignoring (shard) tidings_uptime_seconds < 900)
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
          summary: "{{ $labels.instance }} has no certificate for its domains: clients cannot connect over TLS"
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
          action: "Run tidings cluster status. Start the missing nodes, or repair the network; restarting this node does not help. If their disks are lost, run tidings cluster forget; see docs/cluster.md, Forgetting a node."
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
      # `increase` misses what a node counted before its first scrape, so any count fires on a young node.
      - alert: TidingsHistoryCut
        expr: |
          increase(tidings_history_cuts_total[15m]) > 0
            or (tidings_history_cuts_total > 0 and tidings_uptime_seconds < 900)
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reset the history of some slots: affected clients are told that recovery failed"
          action: "All replicas of these slots were lost, or lost power. Check the nodes' disks and logs, and emit again what clients still need; see docs/cluster.md, Recoverable rooms."
      - alert: TidingsEventsLost
        expr: |
          increase(tidings_history_gaps_total[15m]) > 0
            or (tidings_history_gaps_total > 0 and tidings_uptime_seconds < 900)
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} told the clients of some rooms that events were lost"
          action: "A node accepted them without a majority, or gave up storing them; the logs say which. cluster.require_quorum prevents the former; see docs/cluster.md, Partitions."
      - alert: TidingsHistoryFull
        expr: tidings_recovery_bytes > 0.9 * tidings_recovery_limit_bytes
        labels: { severity: warning }
        annotations:
          summary: "The event history on {{ $labels.instance }} uses {{ $value | humanize1024 }}B, over 90 % of recovery.memory"
          action: "Raise recovery.memory. At the limit the largest rooms lose events, so recovery can fail even for clients that reconnect in time."
      - alert: TidingsMemoryShedding
        expr: |
          increase(tidings_memory_shed_total[10m]) > 0
            or (tidings_memory_shed_total > 0 and ignoring (action) tidings_uptime_seconds < 600)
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
      - alert: TidingsClocksDiffer
        expr: tidings_cluster_clock_offset_seconds > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from a peer's by {{ $value | humanizeDuration }}: logouts may be undone"
          action: "tidings doctor names the peer. Synchronize all nodes with timedatectl set-ntp true or chrony; see docs/trouble.md, Clocks differ."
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
        expr: |
          increase(tidings_mongodb_stream_lost_total[1h]) > 0
            or (tidings_mongodb_stream_lost_total > 0 and ignoring (stream) tidings_uptime_seconds < 3600)
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} missed changes on the change stream {{ $labels.stream }}"
          action: "No node read the stream for longer than MongoDB's oplog covers. Increase the oplog size."
      - alert: TidingsChangesLate
        expr: tidings_mongodb_stream_lag_seconds > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The change stream {{ $labels.stream }} on {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          action: "Run tidings doctor, and check the log and MongoDB's load. Changes are missed once the lag exceeds what the oplog covers."
      - alert: TidingsBrokerFails
        expr: |
          sum without (outcome) (increase(tidings_trader_broker_requests_total{outcome="failed"}[10m]))
            > 0.05 * sum without (outcome) (increase(tidings_trader_broker_requests_total[10m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "More than 5 % of broker requests from {{ $labels.instance }} fail"
          action: "GET /api/health/detailed on tidings-trader shows the affected account; see docs/brokers.md. No order is duplicated in the meantime."
      - alert: TidingsBrokerLoginNeeded
        expr: tidings_trader_accounts_needing_login > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Accounts on {{ $labels.instance }} need a broker login or key"
          action: "Run tidings-trader account list to see the accounts and reasons. Their orders are neither sent nor monitored."
      - alert: TidingsOrdersSlow
        expr: histogram_quantile(0.95, rate(tidings_trader_order_seconds_bucket[10m])) > 3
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
