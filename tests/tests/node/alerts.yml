# What each alert is for, as `promtool test rules` tries it: the figures of a minute each, which alerts
# are given at the end, and what they say. No other alert may be given.
rule_files: [../../../packaging/prometheus/tidings.rules.yml]
evaluation_interval: 1m

tests:
  - name: a node that is well
    interval: 1m
    input_series:
      - { series: 'up{job="tidings", instance="a"}', values: '1x90' }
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
              summary: "https://app/hook does not answer a: clients are told that the application is unavailable"
              action: "GET /api/health/detailed says why; see docs/hooks.md."
  - name: a node that is away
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
              summary: "a is not scraped"
              action: "See whether it runs (systemctl status tidings) and what its log says last."
  - name: storage on a full disk
    interval: 1m
    input_series:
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
              summary: "Storage of a is not well"
              action: "GET /api/health/detailed says why: make room on the disk, or see why it hangs. The node ends by itself if a restart helps."
  - name: a node that ends again and again
    interval: 1m
    input_series:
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
              summary: "a has started 3 times within 15 minutes"
              action: "Its log says why it ended. If storage fails at each start: docs/trouble.md, A damaged store."
  - name: a disk with little room
    interval: 1m
    input_series:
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
              action: "Make room."
  - name: half of the clients are refused
    interval: 1m
    input_series:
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
              summary: "More than a fifth of the clients that come to a are not let in"
              action: "Look at the outcomes: refused are sessions that are not valid, put_off are limits and storage."
  - name: slow readers
    interval: 1m
    input_series:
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
              summary: "a closes slow readers"
              action: "Emit less to each client, conflate more, or see whether the network to them is full."
  - name: a full mailbox
    interval: 1m
    input_series:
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
              summary: "Shard 0 of a does not keep up"
              action: "It has more to do than a core can: add nodes or cores, or emit less."
  - name: slow writes
    interval: 1m
    input_series:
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
              summary: "One event in a hundred takes a over 982ms to write"
              action: "Its shards do not keep up: look at tidings_mailbox_commands and the processor; add nodes or cores, or emit less."
  - name: an API that fails
    interval: 1m
    input_series:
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
              summary: "More than 5 % of the API's requests to a fail"
              action: "See the log, and the storage's health."
  - name: a panic in a handler
    interval: 1m
    input_series:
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
              summary: "A handler of a panicked"
              action: "A defect: please report it with the log."
  - name: a certificate with five days left
    interval: 1m
    input_series:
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
  - name: a certificate that has ended
    interval: 1m
    input_series:
      - { series: 'tidings_tls_certificate_starts_seconds{instance="a"}', values: '-7948800x90' }
      - { series: 'tidings_tls_certificate_expires_seconds{instance="a"}', values: '60x90' }
    alert_rule_test:
      - eval_time: 90m
        alertname: TidingsCertificateEnds
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "The certificate of a has ended"
              action: "Renew it; the node shows new files by itself. The log says why it cannot, if it cannot."
  - name: a certificate of one day that is new
    interval: 1m
    input_series:
      - { series: 'tidings_tls_certificate_starts_seconds{instance="a"}', values: '0x90' }
      - { series: 'tidings_tls_certificate_expires_seconds{instance="a"}', values: '86400x90' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: []
  - name: no certificate yet
    interval: 1m
    input_series:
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
              summary: "a has no certificate to show: clients cannot connect over TLS"
              action: "The CA must reach port 443 of each of acme.domains; `certificate` in detailed health says why it has given none."
  - name: a certificate of tomorrow
    interval: 1m
    input_series:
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
              summary: "The certificate of a is not valid yet: clients refuse it"
              action: "See whether the node's clock is right, and from when the certificate is (tidings doctor)."
  - name: files that cannot be used
    interval: 1m
    input_series:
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
              summary: "a cannot use its renewed certificate and shows the old one"
              action: "The log says why: chain and key must belong together, and the node's user must be able to read them."
  - name: a CA that says no
    interval: 1m
    input_series:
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
              summary: "a has asked the CA for a certificate 3 times in vain"
              action: "The log and `certificate` in detailed health say why. Then: tidings reload."
  - name: too few copies
    interval: 1m
    input_series:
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
              summary: "4 slots of a have too few copies: one more loss may cost events"
              action: "tidings cluster slots: bring the missing nodes back, or start new ones in their place."
  - name: a node without a quorum
    interval: 1m
    input_series:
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
              summary: "a is cut off from the majority of its cluster: events are not kept"
              action: "tidings cluster status: start or replace the missing nodes, or repair the network. A restart does not help."
  - name: a node that keeps no events
    interval: 1m
    input_series:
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
              summary: "a cannot keep recoverable events"
              action: "tidings cluster slots shows which nodes are away; tidings doctor checks the disk."
  - name: a node that has not joined
    interval: 1m
    input_series:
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
              summary: "a has not joined its cluster, and serves nobody"
              action: "Its log and tidings doctor name the cause: seeds, network, key or MTU."
  - name: the brief faults of a rolling replacement
    interval: 1m
    input_series:
      - { series: 'tidings_health_reason{instance="a", reason="not_joined"}', values: '1 1 0x8' }
      - { series: 'tidings_health_reason{instance="a", reason="no_quorum"}', values: '0 0 1 0 1 0x5' }
      - { series: 'tidings_health_reason{instance="a", reason="events_not_kept"}', values: '0 0 1 0 1 0 1 0x3' }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[10m])
        eval_time: 9m
        exp_samples: []
  - name: a history that was cut
    interval: 1m
    input_series:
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
              summary: "a began slots without anything from before: clients were told"
              action: "All copies of these slots were lost or in doubt; see docs/cluster.md, Recoverable rooms."
  - name: a history that is nearly full
    interval: 1m
    input_series:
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
              summary: "The history of a takes 58.17MiB, over 90 % of recovery.memory"
              action: "Raise it: beyond it the oldest events go, and clients that come back in time are told that they missed some."
  - name: a peer that hears nothing
    interval: 1m
    input_series:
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
              summary: "a and b are there but not in step"
              action: "tidings cluster status on both: UDP between them may be blocked one way."
  - name: a peer behind a relay
    interval: 1m
    input_series:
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
              action: "Allow UDP both ways between their cluster addresses: see firewalls and network policies. Losing the relay may separate them."
  - name: a peer that is too slow
    interval: 1m
    input_series:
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
              summary: "a drops events for peers that do not keep up"
              action: "A peer or the network is too slow for what is emitted; see tidings_cluster_peer_waiting_bytes."
  - name: MongoDB in trouble
    interval: 1m
    input_series:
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
              summary: "a is in trouble with MongoDB: unknown sessions are put off"
              action: "GET /api/health/detailed says why; see docs/mongodb.md, When MongoDB is in trouble."
  - name: changes that were missed
    interval: 1m
    input_series:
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
              summary: "a missed changes of the stream s"
              action: "MongoDB's oplog is too short for how long no node read the stream: make it longer."
  - name: a broker that does not answer
    interval: 1m
    input_series:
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
              summary: "Brokers answer fewer than 95 % of the requests of t"
              action: "GET /api/health/detailed of tidings-trader names the account; docs/brokers.md. No order is sent twice meanwhile."
  - name: orders that wait
    interval: 1m
    input_series:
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
              summary: "5 % of the orders of t wait longer than 6.5s until they are sent"
              action: "More is ordered than the broker takes: see requests_per_minute in docs/trading.md."
  - name: orders that the broker does not take
    interval: 1m
    input_series:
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
              summary: "More than 5 % of the orders of t were refused within an hour"
              action: "tidings-trader why ORDER has the broker's reason."
