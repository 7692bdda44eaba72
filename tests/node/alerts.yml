# Test cases for `promtool test rules`. Each has one metric sample per minute, the alerts that must be
# firing at the end, and their annotations. No other alert may fire.
rule_files: [../../packaging/prometheus/tidings.rules.yml]
evaluation_interval: 1m

tests:
  - name: a healthy node
    interval: 1m
    input_series:
      - &up { series: 'up{job="tidings", instance="a"}', values: '1x200' }
      - { series: 'tidings_uptime_seconds{instance="a"}', values: '0+60x90' }
      - { series: 'tidings_storage_health{instance="a"}', values: '2x90' }
      - { series: 'tidings_trader_broker_requests_total{instance="t", outcome="answered"}', values: '0+600x90' }
      - { series: 'tidings_trader_broker_requests_total{instance="t", outcome="failed"}', values: '0+6x90' }
      - { series: 'tidings_trader_order_seconds_bucket{instance="t", le="1"}', values: '0+100x90' }
      - { series: 'tidings_trader_order_seconds_bucket{instance="t", le="+Inf"}', values: '0+101x90' }
      - { series: 'tidings_trader_order_seconds_count{instance="t"}', values: '0+101x90' }
      - { series: 'tidings_trader_orders_refused_total{instance="t"}', values: '0+1x90' }
      - { series: 'tidings_storage_free_bytes{instance="a"}', values: '9000000000x90' }
      - { series: 'tidings_connects_total{instance="a", outcome="accepted"}', values: '0+600x90' }
      - { series: 'tidings_connects_total{instance="a", outcome="refused"}', values: '0+30x90' }
      - { series: 'tidings_slow_readers_total{instance="a", shard="0"}', values: '0+1x90' }
      - { series: 'tidings_mailbox_commands{instance="a", shard="0"}', values: '12x90' }
      - { series: 'tidings_emit_write_seconds_bucket{instance="a", le="0.1"}', values: '0+100x90' }
      - { series: 'tidings_emit_write_seconds_bucket{instance="a", le="+Inf"}', values: '0+100x90' }
      - { series: 'tidings_api_requests_total{instance="a", status="2xx"}', values: '0+600x90' }
      - { series: 'tidings_api_requests_total{instance="a", status="5xx"}', values: '0+1x90' }
      - { series: 'tidings_handler_panics_total{instance="a", shard="0"}', values: '0x90' }
      - { series: 'tidings_tls_certificate_expires_seconds{instance="a"}', values: '9000000x90' }
      - { series: 'tidings_tls_certificate_starts_seconds{instance="a"}', values: '0x90' }
      - { series: 'tidings_tls_files_unusable{instance="a"}', values: '1x5 0x85' }
      - { series: 'tidings_acme_failures{instance="a"}', values: '0x90' }
      - { series: 'tidings_history_under_copied_slots{instance="a"}', values: '0x90' }
      - { series: 'tidings_history_cuts_total{instance="a"}', values: '256x90' }
      - { series: 'tidings_recovery_bytes{instance="a"}', values: '60000000x90' }
      - { series: 'tidings_recovery_limit_bytes{instance="a"}', values: '67108864x90' }
      - { series: 'tidings_cluster_peer_alive{instance="a", peer="b"}', values: '1x90' }
      - { series: 'tidings_cluster_peer_linked{instance="a", peer="b"}', values: '1x90' }
      - { series: 'tidings_cluster_peer_in_step{instance="a", peer="b"}', values: '1x90' }
      - { series: 'tidings_cluster_peer_alive{instance="a", peer="gone"}', values: '0x90' }
      - { series: 'tidings_cluster_peer_linked{instance="a", peer="gone"}', values: '0x90' }
      - { series: 'tidings_cluster_dropped_total{instance="a"}', values: '3x90' }
      - { series: 'tidings_backends{instance="a"}', values: '1x90' }
      - { series: 'tidings_backend_clients_waiting{instance="a"}', values: '0x50 3 0x39' }
      - { series: 'tidings_hook_up{instance="a", url="https://app/hook"}', values: '1x90' }
      - { series: 'tidings_mongodb_health{instance="a"}', values: '2x90' }
      - { series: 'tidings_mongodb_stream_lost_total{instance="a", stream="s"}', values: '0x90' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: []
  - name: clients that wait for a server
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_backends{instance="a"}', values: '0x10' }
      - { series: 'tidings_backend_clients_waiting{instance="a"}', values: '2x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsNoBackend"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsNoBackend
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "2 clients of a wait, and no Socket.IO server is linked"
              action: "Start the application, or see in its log why it is not linked; docs/moving.md."
  - name: a hook that does not answer
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_hook_up{instance="a", url="https://app/hook"}', values: '0x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsHookDown"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsHookDown
        exp_alerts:
          - exp_labels: { instance: a, severity: critical, url: "https://app/hook" }
            exp_annotations:
              summary: "Hook https://app/hook is not responding to a: clients are told that the application is unavailable"
              action: "GET /api/health/detailed gives the cause; see docs/hooks.md."
  - name: a node that is down
    interval: 1m
    input_series:
      - { series: 'up{job="tidings", instance="a"}', values: '0x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsDown"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsDown
        exp_alerts:
          - exp_labels: { instance: a, job: tidings, severity: critical }
            exp_annotations:
              summary: "a cannot be scraped"
              action: "Check that the node is running (systemctl status tidings) and read the end of its log."
  - name: storage on a full disk
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_storage_health{instance="a"}', values: '1x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsStorageDegraded"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsStorageDegraded
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "Storage on a is unhealthy"
              action: "GET /api/health/detailed gives the cause. Free disk space, or find out why the disk hangs. The node exits on its own if a restart would help."
  - name: a node in a restart loop
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_uptime_seconds{instance="a"}', values: '900 20 15 10+60x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsStartsAgain"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsStartsAgain
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "a restarted 3 times within 15 minutes"
              action: "Check the log for the cause of the exits. If storage fails on every start, see docs/trouble.md, A damaged store."
  - name: a nearly full disk
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_storage_free_bytes{instance="a"}', values: '500000000x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsDiskNearlyFull"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsDiskNearlyFull
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "The disk of a has 476.8MiB free; writes stop at 64 MiB"
              action: "Free disk space."
  - name: half of the clients are refused
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_connects_total{instance="a", outcome="accepted"}', values: '0+60x15' }
      - { series: 'tidings_connects_total{instance="a", outcome="refused"}', values: '0+60x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsClientsRefused"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsClientsRefused
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "More than 20 % of connection attempts to a are rejected"
              action: "The log names the cause and its setting; tidings doctor shows only refused handshakes. In tidings_connects_total, refused means invalid sessions; put_off means limits or storage problems."
  - name: slow readers
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_slow_readers_total{instance="a", shard="0"}', values: '0+120x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsSlowReaders"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsSlowReaders
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "a is disconnecting clients that read too slowly"
              action: "Emit less to each client, use more conflation, or check whether the network to the clients is saturated."
  - name: a full mailbox
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_mailbox_commands{instance="a", shard="0"}', values: '1000x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsMailboxFull"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsMailboxFull
        exp_alerts:
          - exp_labels: { instance: a, severity: warning, shard: "0" }
            exp_annotations:
              summary: "Shard 0 of a is overloaded"
              action: "The shard has more work than one core can handle. Add nodes or cores, or emit less."
  - name: slow writes
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_emit_write_seconds_bucket{instance="a", le="0.1"}', values: '0+50x15' }
      - { series: 'tidings_emit_write_seconds_bucket{instance="a", le="1"}', values: '0+100x15' }
      - { series: 'tidings_emit_write_seconds_bucket{instance="a", le="+Inf"}', values: '0+100x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsSlowToWrite"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsSlowToWrite
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "The p99 emit-to-write latency on a is 982ms"
              action: "The shards are overloaded. Check tidings_mailbox_commands and CPU usage. Add nodes or cores, or emit less."
  - name: an API that fails
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_api_requests_total{instance="a", status="2xx"}', values: '0+90x15' }
      - { series: 'tidings_api_requests_total{instance="a", status="5xx"}', values: '0+10x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsApiFails"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsApiFails
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "More than 5 % of API requests to a fail"
              action: "Check the log and the storage health."
  - name: a panic in a handler
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_handler_panics_total{instance="a", shard="0"}', values: '0x5 1x5' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsHandlerPanics"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsHandlerPanics
        exp_alerts:
          - exp_labels: { instance: a, severity: warning, shard: "0" }
            exp_annotations:
              summary: "A handler on a panicked"
              action: "This is a bug. Please report it and include the log."
  - name: a certificate with five days left
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_tls_certificate_starts_seconds{instance="a"}', values: '-7344000x90' }
      - { series: 'tidings_tls_certificate_expires_seconds{instance="a"}', values: '432000x90' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="TidingsCertificateEnds"}', value: 1 }]
    alert_rule_test:
      - eval_time: 90m
        alertname: TidingsCertificateEnds
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "The certificate of a ends in 4d 22h 30m 0s"
              action: "Renew it; the node shows new files by itself. The log says why it cannot, if it cannot."
  - name: an expired certificate
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_tls_certificate_starts_seconds{instance="a"}', values: '-7948800x90' }
      - { series: 'tidings_tls_certificate_expires_seconds{instance="a"}', values: '60x90' }
    alert_rule_test:
      - eval_time: 90m
        alertname: TidingsCertificateEnds
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "The certificate of a has expired"
              action: "Renew it; the node shows new files by itself. The log says why it cannot, if it cannot."
  - name: a new one-day certificate
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_tls_certificate_starts_seconds{instance="a"}', values: '0x90' }
      - { series: 'tidings_tls_certificate_expires_seconds{instance="a"}', values: '86400x90' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: []
  - name: no certificate yet
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_tls_certificate_expires_seconds{instance="a"}', values: '0x90' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="TidingsNoCertificate"}', value: 1 }]
    alert_rule_test:
      - eval_time: 90m
        alertname: TidingsNoCertificate
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "a has no certificate for its domains: clients cannot connect over TLS"
              action: "Make sure that the CA can reach port 443 of every name in acme.domains. `certificate` in GET /api/health/detailed says why none was issued."
  - name: a certificate that is not valid yet
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_tls_certificate_starts_seconds{instance="a"}', values: '86400x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsCertificateNotYet"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsCertificateNotYet
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "The certificate of a is not valid yet: clients reject it"
              action: "Check the node's clock and the certificate's start date (tidings doctor)."
  - name: unusable certificate files
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_tls_files_unusable{instance="a"}', values: '0x5 1x170' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 170m
        exp_samples: [{ labels: '{alertname="TidingsCertificateNotTaken"}', value: 1 }]
    alert_rule_test:
      - eval_time: 170m
        alertname: TidingsCertificateNotTaken
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "a cannot load its renewed certificate and still serves the old one"
              action: "Check the log. The chain and key must match, and the node's user must be able to read both."
  - name: repeated ACME failures
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_acme_failures{instance="a"}', values: '3x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsNoCertificateFromCa"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsNoCertificateFromCa
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "a failed 3 times to get a certificate from the CA"
              action: "Find the cause in the log or in `certificate` of GET /api/health/detailed. Fix it, then run tidings reload."
  - name: under-replicated slots
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_history_under_copied_slots{instance="a"}', values: '4x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsUnderCopied"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsUnderCopied
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "4 slots of a are under-replicated: another failure may lose events"
              action: "Run tidings cluster slots. Restart or replace the missing nodes."
  - name: a node without a quorum
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_health_reason{instance="a", reason="no_quorum"}', values: '0 1x10' }
      - { series: 'tidings_health_reason{instance="a", reason="events_not_kept"}', values: '0 1x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsNoQuorum"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsNoQuorum
        exp_alerts:
          - exp_labels: { instance: a, reason: no_quorum, severity: critical }
            exp_annotations:
              summary: "a cannot reach a majority of its cluster: recoverable events are not stored"
              action: "Run tidings cluster status. Start the missing nodes, or repair the network; restarting this node does not help. If their disks are lost, run tidings cluster forget; see docs/cluster.md, Forgetting a node."
  - name: slots without exactly one owner
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_health_reason{instance="a", reason="slots_unsettled"}', values: '0 1' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="TidingsSlotsUnsettled"}', value: 1 }]
    alert_rule_test:
      - eval_time: 1m
        alertname: TidingsSlotsUnsettled
        exp_alerts:
          - exp_labels: { instance: a, reason: slots_unsettled, severity: critical }
            exp_annotations:
              summary: "a sees slots without an owner or with several: their rooms may refuse or miss events"
              action: "Compare tidings cluster slots on all nodes, and restart the node that disagrees."
  - name: stuck gossip
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_health_reason{instance="a", reason="gossip_stuck"}', values: '0 1' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="TidingsGossipStuck"}', value: 1 }]
    alert_rule_test:
      - eval_time: 1m
        alertname: TidingsGossipStuck
        exp_alerts:
          - exp_labels: { instance: a, reason: gossip_stuck, severity: critical }
            exp_annotations:
              summary: "A linked node does not answer the gossip of a"
              action: "tidings_cluster_peer_gossip_age_seconds names that node. Restart it, or this one if no node answers."
  - name: a node that cannot be dialed
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_health_reason{instance="a", reason="address_unreachable"}', values: '0 1' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="TidingsAddressUnreachable"}', value: 1 }]
    alert_rule_test:
      - eval_time: 1m
        alertname: TidingsAddressUnreachable
        exp_alerts:
          - exp_labels: { instance: a, reason: address_unreachable, severity: critical }
            exp_annotations:
              summary: "Other nodes cannot connect to the address that a advertises"
              action: "Check cluster.advertise and firewalls. If the machine's address has changed, update that setting and restart the node."
  - name: a node that cannot store events
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_health_reason{instance="a", reason="events_not_kept"}', values: '0 1x10' }
      - { series: 'tidings_health_reason{instance="a", reason="no_quorum"}', values: '0x11' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsEventsNotKept"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsEventsNotKept
        exp_alerts:
          - exp_labels: { instance: a, reason: events_not_kept, severity: critical }
            exp_annotations:
              summary: "a cannot store recoverable events"
              action: "Run tidings cluster slots to find unreachable nodes, and tidings doctor to check the disk."
  - name: a node that has not joined
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_health_reason{instance="a", reason="not_joined"}', values: '0 1x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsNotJoined"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsNotJoined
        exp_alerts:
          - exp_labels: { instance: a, reason: not_joined, severity: warning }
            exp_annotations:
              summary: "a has not joined its cluster and is not serving clients"
              action: "Check the log and run tidings doctor to find the cause: seeds, network, cluster key or MTU."
  - name: the brief faults of a rolling replacement
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_health_reason{instance="a", reason="not_joined"}', values: '1 1 0x8' }
      - { series: 'tidings_health_reason{instance="a", reason="no_quorum"}', values: '0 0 1 0 1 0x5' }
      - { series: 'tidings_health_reason{instance="a", reason="events_not_kept"}', values: '0 0 1 0 1 0 1 0x3' }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[10m])
        eval_time: 9m
        exp_samples: []
  - name: a history reset
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_history_cuts_total{instance="a"}', values: '0x5 2x5' }
      - { series: 'tidings_uptime_seconds{instance="a"}', values: '7000+60x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsHistoryCut"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsHistoryCut
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "a reset the history of some slots: affected clients are told that recovery failed"
              action: "All replicas of these slots were lost, or lost power. Check the nodes' disks and logs, and emit again what clients still need; see docs/cluster.md, Recoverable rooms."
  - name: a history that is nearly full
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_recovery_bytes{instance="a"}', values: '61000000x10' }
      - { series: 'tidings_recovery_limit_bytes{instance="a"}', values: '67108864x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsHistoryFull"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsHistoryFull
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "The event history on a uses 58.17MiB, over 90 % of recovery.memory"
              action: "Raise recovery.memory. At the limit the largest rooms lose events, so recovery can fail even for clients that reconnect in time."
  - name: a node that sheds load
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_memory_shed_total{instance="a", action="close_client"}', values: '0x5 40x5' }
      - { series: 'tidings_memory_shed_total{instance="a", action="reject_emit"}', values: '0x11' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsMemoryShedding"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsMemoryShedding
        exp_alerts:
          - exp_labels: { instance: a, action: close_client, severity: warning }
            exp_annotations:
              summary: "a is near limits.memory and sheds load: close_client"
              action: "See in tidings_memory_bytes what uses the memory, then add memory or a node; see docs/operations.md, Memory."
  - name: a live peer without a link
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_cluster_peer_alive{instance="a", peer="b"}', values: '1x10' }
      - { series: 'tidings_cluster_peer_linked{instance="a", peer="b"}', values: '0x10' }
      - { series: 'tidings_cluster_peer_in_step{instance="a", peer="b"}', values: '1x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsPeerLost"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsPeerLost
        exp_alerts:
          - exp_labels: { instance: a, peer: b, severity: critical }
            exp_annotations:
              summary: "a and b are both alive but not in sync"
              action: "Run tidings cluster status on both nodes. UDP between them may be blocked in one direction."
  - name: a peer behind a relay
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_cluster_peer_relayed{instance="a", peer="b"}', values: '1x10' }
      - { series: 'tidings_cluster_peer_relayed{instance="a", peer="c"}', values: '0x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsPeerRelayed"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsPeerRelayed
        exp_alerts:
          - exp_labels: { instance: a, peer: b, severity: warning }
            exp_annotations:
              summary: "a reaches b only through another node"
              action: "Allow UDP in both directions between their cluster addresses; check firewalls and network policies. If the relaying node fails, they may be partitioned."
  - name: a peer on a bad network
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_cluster_peer_network_degraded{instance="a", peer="b"}', values: '1x10' }
      - { series: 'tidings_cluster_peer_network_degraded{instance="a", peer="c"}', values: '0x6 1x3' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsPeerNetworkDegraded"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsPeerNetworkDegraded
        exp_alerts:
          - exp_labels: { instance: a, peer: b, severity: warning }
            exp_annotations:
              summary: "The network from a to b is outside the supported range"
              action: "Run tidings cluster status for the packet loss and round trip; see docs/trouble.md, A slow or lossy network."
  - name: a peer that is too slow
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_cluster_dropped_total{instance="a"}', values: '0x5 9x5' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsPeerDrops"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsPeerDrops
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "a is dropping events for slow or lost peers"
              action: "A peer has crashed, was cut off, or is too slow for the emit rate; see tidings_cluster_peer_waiting_bytes."
  - name: degraded MongoDB
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_mongodb_health{instance="a"}', values: '1x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsMongoDegraded"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsMongoDegraded
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "MongoDB is degraded for a: clients with uncached sessions are told to retry"
              action: "GET /api/health/detailed gives the cause; see docs/mongodb.md, When MongoDB is in trouble."
  - name: changes that were missed
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_mongodb_stream_lost_total{instance="a", stream="s"}', values: '0x5 1x5' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="TidingsChangesMissed"}', value: 1 }]
    alert_rule_test:
      - eval_time: 8m
        alertname: TidingsChangesMissed
        exp_alerts:
          - exp_labels: { instance: a, severity: critical, stream: s }
            exp_annotations:
              summary: "a missed changes on the change stream s"
              action: "No node read the stream for longer than MongoDB's oplog covers. Increase the oplog size."
  - name: a broker that does not answer
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_trader_broker_requests_total{instance="t", outcome="answered"}', values: '0+90x20' }
      - { series: 'tidings_trader_broker_requests_total{instance="t", outcome="failed"}', values: '0+10x20' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{ labels: '{alertname="TidingsBrokerFails"}', value: 1 }]
    alert_rule_test:
      - eval_time: 18m
        alertname: TidingsBrokerFails
        exp_alerts:
          - exp_labels: { instance: t, severity: critical }
            exp_annotations:
              summary: "More than 5 % of broker requests from t fail"
              action: "GET /api/health/detailed on tidings-trader shows the affected account; see docs/brokers.md. No order is duplicated in the meantime."
  - name: an account that needs a login
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_trader_accounts_needing_login{instance="t"}', values: '1x20' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{ labels: '{alertname="TidingsBrokerLoginNeeded"}', value: 1 }]
    alert_rule_test:
      - eval_time: 18m
        alertname: TidingsBrokerLoginNeeded
        exp_alerts:
          - exp_labels: { instance: t, severity: warning }
            exp_annotations:
              summary: "Accounts on t need a broker login or key"
              action: "Run tidings-trader account list to see the accounts and reasons. Their orders are neither sent nor monitored."
  - name: orders that wait
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_trader_order_seconds_bucket{instance="t", le="3"}', values: '0+90x20' }
      - { series: 'tidings_trader_order_seconds_bucket{instance="t", le="10"}', values: '0+100x20' }
      - { series: 'tidings_trader_order_seconds_bucket{instance="t", le="+Inf"}', values: '0+100x20' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{ labels: '{alertname="TidingsOrdersSlow"}', value: 1 }]
    alert_rule_test:
      - eval_time: 18m
        alertname: TidingsOrdersSlow
        exp_alerts:
          - exp_labels: { instance: t, severity: warning }
            exp_annotations:
              summary: "5 % of orders on t wait longer than 6.5s before they are sent"
              action: "Orders arrive faster than the broker's rate limit allows; see requests_per_minute in docs/trading.md."
  - name: refused orders
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_trader_order_seconds_count{instance="t"}', values: '0+10x20' }
      - { series: 'tidings_trader_orders_refused_total{instance="t"}', values: '0+1x20' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{ labels: '{alertname="TidingsOrdersRefused"}', value: 1 }]
    alert_rule_test:
      - eval_time: 18m
        alertname: TidingsOrdersRefused
        exp_alerts:
          - exp_labels: { instance: t, severity: warning }
            exp_annotations:
              summary: "More than 5 % of orders on t were refused in the last hour"
              action: "Run tidings-trader why ORDER to see the broker's reason."
  - name: no targets
    interval: 1m
    input_series:
      - { series: 'up{job="tidings", instance="a"}', values: '1x3 stale' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsNoNodes"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsNoNodes
        exp_alerts:
          - exp_labels: { severity: critical, job: tidings }
            exp_annotations:
              summary: "Prometheus finds no Tidings node"
              action: "Start the nodes; in Kubernetes, kubectl describe pod says why one is pending. If they are running, scrape them under the job name tidings."
  - name: a missing node
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_cluster_missing_nodes{instance="a"}', values: '1x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsNodesMissing"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsNodesMissing
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "The cluster of a lacks 1 of its nodes"
              action: "Run tidings cluster status. Start or replace the missing nodes, or lower cluster.size."
  - name: a full node
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_handshakes_refused_total{instance="a", cause="connection_limit"}', values: '0+1x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsNodeFull"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsNodeFull
        exp_alerts:
          - exp_labels: { instance: a, severity: critical, cause: connection_limit }
            exp_annotations:
              summary: "a is at its connection limit and turns new clients away"
              action: "Raise limits.connections, or add a node. tidings doctor checks the limit on open files."
  - name: a proxy that is not trusted
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_handshakes_refused_total{instance="a", cause="scheme"}', values: '0+1x15' }
      - { series: 'tidings_connects_total{instance="a", outcome="accepted"}', values: '0x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsProxyNotTrusted"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsProxyNotTrusted
        exp_alerts:
          - exp_labels: { instance: a, severity: warning, cause: scheme }
            exp_annotations:
              summary: "a turns away clients that seem to come through a proxy: scheme"
              action: "Run tidings doctor. List the proxy in http.trusted_proxies. It must send X-Forwarded-For and X-Forwarded-Proto, or the PROXY header if http.proxy_protocol is set."
  - name: subscriptions that fail
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_subscriptions_total{instance="a", pod="p", outcome="failed"}', values: '0+2x15' }
      - { series: 'tidings_subscriptions_total{instance="a", pod="p", outcome="accepted"}', values: '0+98x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsSubscriptionsFail"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsSubscriptionsFail
        exp_alerts:
          - exp_labels: { instance: a, severity: critical, pod: p }
            exp_annotations:
              summary: "More than 1 % of subscriptions on a fail"
              action: "tidings doctor names the channel, and tidings tail shows the error. Check the channel's hook or snapshot, and limits.memory."
  - name: subscriptions that are refused
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_subscriptions_total{instance="a", outcome="refused"}', values: '0+60x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsSubscriptionsRefused"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsSubscriptionsRefused
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "Most subscriptions on a are refused"
              action: "tidings tail shows why. Compare the clients' requests and claims with [channels] and [limits]."
  - name: a wrong API key
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_api_keys_refused_total{instance="a"}', values: '0+1x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsApiKeyRefused"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsApiKeyRefused
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "a keeps rejecting API requests for their key"
              action: "An application uses a wrong or revoked key, so its events are not sent. Give it a current one; see tidings key list."
  - name: events lost before the first scrape
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_history_gaps_total{instance="a"}', values: '2x15' }
      - { series: 'tidings_uptime_seconds{instance="a"}', values: '10+60x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsEventsLost"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsEventsLost
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "a told the clients of some rooms that events were lost"
              action: "A node accepted them without a majority, or gave up storing them; the logs say which. cluster.require_quorum prevents the former; see docs/cluster.md, Partitions."
  - name: clocks that differ
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_cluster_clock_offset_seconds{instance="a"}', values: '5x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsClocksDiffer"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsClocksDiffer
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: "The clock of a differs from a peer's by 5s: logouts may be undone"
              action: "tidings doctor names the peer. Synchronize all nodes with timedatectl set-ntp true or chrony; see docs/trouble.md, Clocks differ."
  - name: a change stream that is behind
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_mongodb_stream_lag_seconds{instance="a", stream="s"}', values: '90x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsChangesLate"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsChangesLate
        exp_alerts:
          - exp_labels: { instance: a, severity: warning, stream: s }
            exp_annotations:
              summary: "The change stream s on a is 1m 30s behind"
              action: "Run tidings doctor, and check the log and MongoDB's load. Changes are missed once the lag exceeds what the oplog covers."
  - name: a missing node and a failed scrape
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_cluster_missing_nodes{instance="a"}', values: '1x6 stale 1x7' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsNodesMissing"}', value: 1 }]
  - name: shedding before the first scrape
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_memory_shed_total{instance="a", action="close_client"}', values: '9x15' }
      - { series: 'tidings_uptime_seconds{instance="a"}', values: '10+60x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="TidingsMemoryShedding"}', value: 1 }]
  - name: of two quiet nodes, one accepts nobody
    interval: 1m
    input_series:
      - *up
      - { series: 'tidings_handshakes_refused_total{instance="a", cause="origin"}', values: '0+10x15' }
      - { series: 'tidings_connects_total{instance="a", outcome="accepted"}', values: '0x15' }
      - { series: 'tidings_handshakes_refused_total{instance="b", cause="origin"}', values: '0+10x15' }
      - { series: 'tidings_connects_total{instance="b", outcome="accepted"}', values: '0+1x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsClientsRefused"}', value: 1 }]
  - name: a node that has only its reserved files left
    interval: 1m
    input_series:
      - *up
      - { series: 'process_open_fds{job="tidings", instance="a"}', values: '800x15' }
      - { series: 'process_max_fds{job="tidings", instance="a"}', values: '1024x15' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="TidingsOutOfFiles"}', value: 1 }]
    alert_rule_test:
      - eval_time: 14m
        alertname: TidingsOutOfFiles
        exp_alerts:
          - exp_labels: { job: tidings, instance: a, severity: critical }
            exp_annotations:
              summary: "a is running out of open files: at the limit it closes new connections"
              action: "Raise the limit with LimitNOFILE= or ulimit -Hn and restart the node, or add a node; see docs/limits.md, Open files."
