# Alerts for Tidings. In prometheus.yml: rule_files: [tidings.rules.yml], and a scrape of the private
# listener's /metrics under the job name `tidings`. If orders go to brokers: a scrape of tidings-trader, too.
groups:
  - name: tidings
    rules:
      - alert: TidingsDown
        expr: up{job="tidings"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not scraped"
          action: "See whether it runs (systemctl status tidings) and what its log says last."
      - alert: TidingsStorageDegraded
        expr: tidings_storage_health < 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Storage of {{ $labels.instance }} is not well"
          action: "GET /api/health/detailed says why: make room on the disk, or see why it hangs. The node ends by itself if a restart helps."
      - alert: TidingsStartsAgain
        expr: resets(tidings_uptime_seconds[15m]) > 2
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times within 15 minutes"
          action: "Its log says why it ended. If storage fails at each start: docs/trouble.md, A damaged store."
      - alert: TidingsDiskNearlyFull
        expr: tidings_storage_free_bytes < 512 * 1024 * 1024
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free; writes stop at 64 MiB"
          action: "Make room."
      - alert: TidingsClientsRefused
        expr: |
          sum by (instance) (rate(tidings_connects_total{outcome!="accepted"}[5m]))
            > 0.2 * sum by (instance) (rate(tidings_connects_total[5m])) and
          sum by (instance) (rate(tidings_connects_total[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than a fifth of the clients that come to {{ $labels.instance }} are not let in"
          action: "Look at the outcomes: refused are sessions that are not valid, put_off are limits and storage."
      - alert: TidingsSlowReaders
        expr: sum by (instance) (rate(tidings_slow_readers_total[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} closes slow readers"
          action: "Emit less to each client, conflate more, or see whether the network to them is full."
      - alert: TidingsMailboxFull
        expr: tidings_mailbox_commands > 900
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} does not keep up"
          action: "It has more to do than a core can: add nodes or cores, or emit less."
      - alert: TidingsSlowToWrite
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(tidings_emit_write_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "One event in a hundred takes {{ $labels.instance }} over {{ $value | humanizeDuration }} to write"
          action: "Its shards do not keep up: look at tidings_mailbox_commands and the processor; add nodes or cores, or emit less."
      - alert: TidingsApiFails
        expr: |
          sum by (instance) (rate(tidings_api_requests_total{status="5xx"}[5m]))
            > 0.05 * sum by (instance) (rate(tidings_api_requests_total[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 5 % of the API's requests to {{ $labels.instance }} fail"
          action: "See the log, and the storage's health."
      - alert: TidingsHandlerPanics
        expr: increase(tidings_handler_panics_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A handler of {{ $labels.instance }} panicked"
          action: "A defect: please report it with the log."
      - alert: TidingsCertificateEnds
        expr: |
          tidings_tls_certificate_expires_seconds - time()
            < clamp_max((tidings_tls_certificate_expires_seconds - tidings_tls_certificate_starts_seconds) / 12, 7 * 86400)
            and tidings_tls_certificate_expires_seconds > 0
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.instance }} {{ if gt $value 0.0 }}ends in {{ $value | humanizeDuration }}{{ else }}has ended{{ end }}"
          action: "Renew it; the node shows new files by itself. The log says why it cannot, if it cannot."
      - alert: TidingsNoCertificate
        expr: tidings_tls_certificate_expires_seconds == 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no certificate to show: clients cannot connect over TLS"
          action: "The CA must reach port 443 of each of acme.domains; `certificate` in detailed health says why it has given none."
      - alert: TidingsCertificateNotYet
        expr: tidings_tls_certificate_starts_seconds > time()
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.instance }} is not valid yet: clients refuse it"
          action: "See whether the node's clock is right, and from when the certificate is (tidings doctor)."
      - alert: TidingsCertificateNotTaken
        expr: tidings_tls_files_unusable == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use its renewed certificate and shows the old one"
          action: "The log says why: chain and key must belong together, and the node's user must be able to read them."
      - alert: TidingsNoCertificateFromCa
        expr: tidings_acme_failures > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has asked the CA for a certificate {{ $value }} times in vain"
          action: "The log and `certificate` in detailed health say why. Then: tidings reload."
      - alert: TidingsNoQuorum
        expr: tidings_health_reason{reason="no_quorum"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is cut off from the majority of its cluster: events are not kept"
          action: "tidings cluster status: start or replace the missing nodes, or repair the network. A restart does not help."
      - alert: TidingsEventsNotKept
        expr: |
          tidings_health_reason{reason="events_not_kept"} == 1
            unless ignoring (reason) tidings_health_reason{reason="no_quorum"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot keep recoverable events"
          action: "tidings cluster slots shows which nodes are away; tidings doctor checks the disk."
      - alert: TidingsNotJoined
        expr: tidings_health_reason{reason="not_joined"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not joined its cluster, and serves nobody"
          action: "Its log and tidings doctor name the cause: seeds, network, key or MTU."
      - alert: TidingsUnderCopied
        expr: tidings_history_under_copied_slots > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} slots of {{ $labels.instance }} have too few copies: one more loss may cost events"
          action: "tidings cluster slots: bring the missing nodes back, or start new ones in their place."
      - alert: TidingsHistoryCut
        expr: increase(tidings_history_cuts_total[15m]) > 0 and tidings_uptime_seconds > 900
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} began slots without anything from before: clients were told"
          action: "All copies of these slots were lost or in doubt; see docs/cluster.md, Recoverable rooms."
      - alert: TidingsHistoryFull
        expr: tidings_recovery_bytes > 0.9 * tidings_recovery_limit_bytes
        labels: { severity: warning }
        annotations:
          summary: "The history of {{ $labels.instance }} takes {{ $value | humanize1024 }}B, over 90 % of recovery.memory"
          action: "Raise it: beyond it the oldest events go, and clients that come back in time are told that they missed some."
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
          summary: "{{ $labels.url }} does not answer {{ $labels.instance }}: clients are told that the application is unavailable"
          action: "GET /api/health/detailed says why; see docs/hooks.md."
      - alert: TidingsPeerLost
        expr: tidings_cluster_peer_alive == 1 and (tidings_cluster_peer_linked == 0 or tidings_cluster_peer_in_step == 0)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.peer }} are there but not in step"
          action: "tidings cluster status on both: UDP between them may be blocked one way."
      - alert: TidingsPeerRelayed
        expr: tidings_cluster_peer_relayed == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches {{ $labels.peer }} only through another node"
          action: "Allow UDP both ways between their cluster addresses: see firewalls and network policies. Losing the relay may separate them."
      - alert: TidingsPeerDrops
        expr: increase(tidings_cluster_dropped_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops events for peers that do not keep up"
          action: "A peer or the network is too slow for what is emitted; see tidings_cluster_peer_waiting_bytes."
      - alert: TidingsMongoDegraded
        expr: tidings_mongodb_health == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is in trouble with MongoDB: unknown sessions are put off"
          action: "GET /api/health/detailed says why; see docs/mongodb.md, When MongoDB is in trouble."
      - alert: TidingsChangesMissed
        expr: increase(tidings_mongodb_stream_lost_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} missed changes of the stream {{ $labels.stream }}"
          action: "MongoDB's oplog is too short for how long no node read the stream: make it longer."
      - alert: TidingsBrokerFails
        expr: |
          sum by (instance) (increase(tidings_trader_broker_requests_total{outcome="failed"}[10m]))
            > 0.05 * sum by (instance) (increase(tidings_trader_broker_requests_total[10m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Brokers answer fewer than 95 % of the requests of {{ $labels.instance }}"
          action: "GET /api/health/detailed of tidings-trader names the account; docs/brokers.md. No order is sent twice meanwhile."
      - alert: TidingsOrdersSlow
        expr: histogram_quantile(0.95, sum by (instance, le) (rate(tidings_trader_order_seconds_bucket[10m]))) > 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "5 % of the orders of {{ $labels.instance }} wait longer than {{ $value | humanizeDuration }} until they are sent"
          action: "More is ordered than the broker takes: see requests_per_minute in docs/trading.md."
      - alert: TidingsOrdersRefused
        expr: increase(tidings_trader_orders_refused_total[1h]) > 0.05 * increase(tidings_trader_order_seconds_count[1h])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 5 % of the orders of {{ $labels.instance }} were refused within an hour"
          action: "tidings-trader why ORDER has the broker's reason."
