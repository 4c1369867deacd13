# Cases for `promtool test rules`. Each one lists all alerts that fire, so it also fails on an alert too many.
# There is one sample a minute. `0+60x30` means 0, 60, 120 and so on for 30 minutes, and `1x30` stays at 1.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a busy and healthy cluster is quiet, also beside a job that is down
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x90}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x90}
      - {series: 'up{job="printer", instance="x"}', values: 0x90}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="write_key", status="204"}', values: 0+6000x90}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="write_key", status="503"}', values: 0+6x90}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="read_key", status="404"}', values: 0+600x90}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="operations", status="503"}', values: 0+600x90}
      - {series: 'annulus_overloaded_total{job="shop", instance="a"}', values: 0+1x90}
      - {series: 'annulus_http_request_duration_seconds_bucket{job="shop", instance="a", route="write_key", le="1"}', values: 0+6000x90}
      - {series: 'annulus_http_request_duration_seconds_bucket{job="shop", instance="a", route="write_key", le="5"}', values: 0+6006x90}
      - {series: 'annulus_http_request_duration_seconds_bucket{job="shop", instance="a", route="write_key", le="+Inf"}', values: 0+6006x90}
      - {series: 'annulus_http_request_duration_seconds_bucket{job="shop", instance="a", route="changes", le="+Inf"}', values: 0+600x90}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n2"}', values: 0x90}
      - {series: 'annulus_replication_behind_writes{job="shop", instance="a", peer="n2"}', values: 40000+10x90}
      - {series: 'annulus_writes_total{job="shop", instance="a"}', values: 0+600000x90}
      - {series: 'annulus_partitions_under_replicated{job="shop", instance="a"}', values: 0x90}
      - {series: 'annulus_region_away{job="shop", instance="a", region="us"}', values: 0x90}
      - {series: 'annulus_region_behind_seconds{job="shop", instance="a", region="us"}', values: 2x90}
      - {series: 'annulus_link_state{job="shop", instance="a", link="dr", bucket="carts", state="failing"}', values: 0x90}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="a", link="dr", bucket="carts"}', values: 2x90}
      - {series: 'annulus_link_differs{job="shop", instance="a", link="dr"}', values: 0x90}
      - {series: 'annulus_hints_lost_total{job="shop", instance="a"}', values: 0x90}
      - {series: 'annulus_damaged_records_total{job="shop", instance="a"}', values: 3x90}
      - {series: 'annulus_engine_set_aside{job="shop", instance="a"}', values: 0x90}
      - {series: 'annulus_disk_full{job="shop", instance="a"}', values: 0x90}
      - {series: 'annulus_disk_free_bytes{job="shop", instance="a"}', values: 100000000-1000x90}
      - {series: 'annulus_disk_min_free_bytes{job="shop", instance="a"}', values: 1000x90}
      - {series: 'annulus_consumer_updated_seconds{job="shop", instance="a", consumer="search"}', values: 0+60x90}
      - {series: 'annulus_kafka_failures_total{job="shop", instance="a", bucket="carts"}', values: 0+1x90}
      - {series: 'annulus_kafka_changes_total{job="shop", instance="a", bucket="carts"}', values: 0+100x90}
      - {series: 'annulus_certificate_expiry_timestamp_seconds{job="shop", instance="a"}', values: 60000000x90}
      - {series: 'annulus_certificate_file_unusable{job="shop", instance="a"}', values: 0x90}
    promql_expr_test:
      - expr: &firing 'count without (alertstate, severity) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: []
      - {expr: *firing, eval_time: 90m, exp_samples: []}

  - name: a dead node causes one alert, and only in its own cluster
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x60}
      - {series: 'up{job="shop", instance="b"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="b"}', values: 1x60}
      - {series: 'up{job="shop", instance="c"}', values: 1 0x59}
      - {series: 'annulus_ready{job="shop", instance="c"}', values: 1 stale}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n3"}', values: 0+60x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="b", peer="n3"}', values: 0+60x60}
      - {series: 'annulus_partitions_under_replicated{job="shop", instance="a"}', values: 0 1024x59}
      - {series: 'annulus_partitions_under_replicated{job="shop", instance="b"}', values: 0 1024x59}
      - {series: 'annulus_writes_total{job="shop", instance="a"}', values: 0+9000x60}
      - {series: 'annulus_replication_behind_writes{job="shop", instance="a", peer="n3"}', values: 0+9000x60}
      - {series: 'up{job="mail", instance="d"}', values: 1x60}
      - {series: 'annulus_ready{job="mail", instance="d"}', values: 1x60}
      - {series: 'annulus_peer_silent_seconds{job="mail", instance="d", peer="n3"}', values: 0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="AnnulusNodeDown", job="shop", peer="n3"}', value: 1}
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="AnnulusNodeDown", job="shop", peer="n3"}', value: 1}
    alert_rule_test:
      - alertname: AnnulusNodeDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: shop, peer: n3, severity: warning}
            exp_annotations:
              summary: No other node of shop hears n3.
              description: >-
                Its keys have one copy less. Start the node, or repair its network: `annulus status` says who cannot connect
                to whom. It catches up by itself. If it will not return, run `annulus ring remove --lost n3`.

  - name: the restart of another node does not end the alert for a dead one
    interval: 1m
    input_series:
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n3"}', values: 60+60x9 5+60x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="AnnulusNodeDown", job="shop", peer="n3"}', value: 1}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="AnnulusNodeDown", job="shop", peer="n3"}', value: 1}

  - name: a short restart is quiet
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x60}
      - {series: 'up{job="shop", instance="b"}', values: 1 0 0 1x20}
      - {series: 'annulus_ready{job="shop", instance="b"}', values: 1 stale _ 0 1x19}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n2"}', values: 0 50 110 0x20}
      - {series: 'annulus_partitions_under_replicated{job="shop", instance="a"}', values: 0 1024 1024 0x20}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="read_key", status="200"}', values: 0+600x20}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="read_key", status="503"}', values: 0 0 300x18}
    promql_expr_test:
      - {expr: *firing, eval_time: 3m, exp_samples: []}
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - {expr: *firing, eval_time: 7m, exp_samples: []}
      - {expr: *firing, eval_time: 8m, exp_samples: []}

  - name: a node that is cut off does not report the others
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x60}
      - {series: 'up{job="shop", instance="b"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="b"}', values: 1x60}
      - {series: 'up{job="shop", instance="c"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="c"}', values: 0x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n2"}', values: 0x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="b", peer="n1"}', values: 0x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n3"}', values: 0+60x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="b", peer="n3"}', values: 0+60x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="c", peer="n1"}', values: 0+60x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="c", peer="n2"}', values: 0+60x60}
      - {series: 'annulus_region_away{job="shop", instance="c", region="us"}', values: 1x60}
      - {series: 'annulus_region_behind_seconds{job="shop", instance="c", region="us"}', values: 0+60x60}
      - {series: 'annulus_partitions_under_replicated{job="shop", instance="c"}', values: 1024x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="AnnulusNodeDown", job="shop", peer="n3"}', value: 1}
          - {labels: '{alertname="AnnulusNodeNotReady", job="shop", instance="c"}', value: 1}

  - name: a cluster that is down is remembered for more than a day
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1 0x1500}
      - {series: 'up{job="shop", instance="b"}', values: 1 0x1500}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1 stale}
      - {series: 'annulus_ready{job="shop", instance="b"}', values: 1 stale}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="AnnulusClusterDown", job="shop"}', value: 1}
      - expr: *firing
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="AnnulusClusterDown", job="shop"}', value: 1}

  - name: a cluster in which no node is ready causes one alert
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x60}
      - {series: 'up{job="shop", instance="b"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 0x60}
      - {series: 'annulus_ready{job="shop", instance="b"}', values: 0x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="AnnulusClusterDown", job="shop"}', value: 1}

  - name: a live node cannot be scraped
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x60}
      - {series: 'up{job="shop", instance="b"}', values: 0x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n2"}', values: 0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="AnnulusScrapeFailing", job="shop"}', value: 1}

  - name: requests fail, are refused and are slow
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="write_key", status="204"}', values: 0+900x60}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="write_key", status="503"}', values: 0+50x60}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="write_key", status="429"}', values: 0+50x60}
      - {series: 'annulus_overloaded_total{job="shop", instance="a"}', values: 0+50x60}
      - {series: 'annulus_http_request_duration_seconds_bucket{job="shop", instance="a", route="write_key", le="1"}', values: 0+900x60}
      - {series: 'annulus_http_request_duration_seconds_bucket{job="shop", instance="a", route="write_key", le="5"}', values: 0+1000x60}
      - {series: 'annulus_http_request_duration_seconds_bucket{job="shop", instance="a", route="write_key", le="+Inf"}', values: 0+1000x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="AnnulusRequestsFailing", job="shop"}', value: 1}
          - {labels: '{alertname="AnnulusOverloaded", job="shop"}', value: 1}
          - {labels: '{alertname="AnnulusRequestsSlow", job="shop"}', value: 1}

  - name: the lines of batches fail
    interval: 1m
    input_series:
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="batch", status="200"}', values: 0+10x60}
      - {series: 'annulus_http_batch_lines_total{job="shop", instance="a"}', values: 0+1000x60}
      - {series: 'annulus_http_batch_lines_failed_total{job="shop", instance="a"}', values: 0+50x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="AnnulusRequestsFailing", job="shop"}', value: 1}

  - name: an account at its limit is no overload
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_http_requests_total{job="shop", instance="a", route="write_key", status="429"}', values: 0+500x60}
      - {series: 'annulus_shed_total{job="shop", instance="a"}', values: 0+500x60}
      - {series: 'annulus_overloaded_total{job="shop", instance="a"}', values: 0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}

  - name: one large import does not fill the disk
    interval: 1m
    input_series:
      - {series: 'annulus_disk_free_bytes{job="shop", instance="a"}', values: 10000x30 3000x120}
      - {series: 'annulus_disk_min_free_bytes{job="shop", instance="a"}', values: 1000x150}
    promql_expr_test:
      - {expr: *firing, eval_time: 95m, exp_samples: []}

  - name: a region that is away is not also behind
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x60}
      - {series: 'up{job="shop", instance="b"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="b"}', values: 1x60}
      - {series: 'annulus_region_away{job="shop", instance="a", region="us"}', values: 1x60}
      - {series: 'annulus_region_away{job="shop", instance="b", region="us"}', values: 1x60}
      - {series: 'annulus_region_behind_seconds{job="shop", instance="a", region="us"}', values: 0+60x60}
      - {series: 'annulus_partitions_under_replicated{job="shop", instance="a"}', values: 1024x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="AnnulusRegionAway", job="shop", region="us"}', value: 1}

  - name: a region is behind
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x60}
      - {series: 'annulus_region_away{job="shop", instance="a", region="us"}', values: 0x60}
      - {series: 'annulus_region_behind_seconds{job="shop", instance="a", region="us"}', values: 0+30x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n2"}', values: 0x60}
      - {series: 'annulus_writes_total{job="shop", instance="a"}', values: 0+1000x60}
      - {series: 'annulus_replication_behind_writes{job="shop", instance="a", peer="n2"}', values: 20000+1000x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="AnnulusRegionBehind", job="shop", region="us"}', value: 1}

  - name: two nodes cannot reach each other
    interval: 1m
    input_series:
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n2"}', values: 0+60x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="c", peer="n2"}', values: 0x60}
      - {series: 'annulus_partitions_under_replicated{job="shop", instance="a"}', values: 1024x60}
      - {series: 'annulus_partitions_under_replicated{job="shop", instance="b"}', values: 1024x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="AnnulusUnderReplicated", job="shop"}', value: 1}

  - name: n2 falls behind, and n3 catches up
    interval: 1m
    input_series:
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n2"}', values: 0x60}
      - {series: 'annulus_peer_silent_seconds{job="shop", instance="a", peer="n3"}', values: 0x60}
      - {series: 'annulus_writes_total{job="shop", instance="a"}', values: 0+1000x60}
      - {series: 'annulus_replication_behind_writes{job="shop", instance="a", peer="n2"}', values: 20000+1000x60}
      - {series: 'annulus_replication_behind_writes{job="shop", instance="a", peer="n3"}', values: 900000-1000x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="AnnulusReplicaBehind", job="shop", peer="n2"}', value: 1}

  - name: a link fails, causes one alert, and catches up
    interval: 1m
    input_series:
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x50}
      - {series: 'annulus_ready{job="shop", instance="b"}', values: 1x50}
      - {series: 'annulus_link_state{job="shop", instance="a", link="dr", bucket="carts", state="failing"}', values: 0 1x29 0x19}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="a", link="dr", bucket="carts"}', values: 0+60x30 1200 600 1x17}
      - {series: 'annulus_link_state{job="shop", instance="b", link="dr", bucket="carts", state="failing"}', values: 0 1x29 0x19}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="b", link="dr", bucket="carts"}', values: 0+60x30 1200 600 1x17}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="AnnulusLinkFailing", job="shop", link="dr", bucket="carts"}', value: 1}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="AnnulusLinkFailing", job="shop", link="dr", bucket="carts"}', value: 1}
      - {expr: *firing, eval_time: 32m, exp_samples: []}
      - {expr: *firing, eval_time: 50m, exp_samples: []}

  - name: the ring forks, and the operator chooses a side
    interval: 1m
    input_series:
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x10}
      - {series: 'annulus_peers_forked{job="shop", instance="a"}', values: 0 1x4 0x4}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="AnnulusRingForked", job="shop"}', value: 1}
      - {expr: *firing, eval_time: 7m, exp_samples: []}

  - name: a link differs, causes one alert, and is repaired
    interval: 1m
    input_series:
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x40}
      - {series: 'annulus_link_differs{job="shop", instance="a", link="dr"}', values: 0 1x29 0x9}
      - {series: 'annulus_link_state{job="shop", instance="a", link="dr", bucket="carts", state="failing"}', values: 0 1x29 0x9}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="a", link="dr", bucket="carts"}', values: 0+60x30 1x9}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="AnnulusLinkDiffers", job="shop", link="dr"}', value: 1}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="AnnulusLinkDiffers", job="shop", link="dr"}', value: 1}
      - {expr: *firing, eval_time: 32m, exp_samples: []}

  - name: a link is slow, and another fails now and then
    interval: 1m
    input_series:
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x20}
      - {series: 'annulus_link_state{job="shop", instance="a", link="slow", bucket="carts", state="failing"}', values: 0x20}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="a", link="slow", bucket="carts"}', values: 0+60x20}
      - {series: 'annulus_link_keys_received_total{job="shop", instance="a", link="slow", bucket="carts"}', values: 0+600x20}
      - {series: 'annulus_link_state{job="shop", instance="a", link="slow", bucket="carts", state="copying"}', values: 0x20}
      - {series: 'annulus_link_state{job="shop", instance="a", link="flaps", bucket="orders", state="failing"}', values: 1x2 0 1x2 0 1x2 0 1x2 0 1x2 0 1}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="a", link="flaps", bucket="orders"}', values: 0+60x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="AnnulusLinkBehind", job="shop", link="slow", bucket="carts"}', value: 1}
          - {labels: '{alertname="AnnulusLinkBehind", job="shop", link="flaps", bucket="orders"}', value: 1}

  - name: a long copy by a link is quiet while keys arrive
    interval: 1m
    input_series:
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x30}
      - {series: 'annulus_ready{job="shop", instance="b"}', values: 1x30}
      - {series: 'annulus_link_state{job="shop", instance="a", link="new", bucket="carts", state="copying"}', values: 1x30}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="a", link="new", bucket="carts"}', values: 0+60x30}
      - {series: 'annulus_link_keys_received_total{job="shop", instance="b", link="new", bucket="carts"}', values: 0+600x30}
      - {series: 'annulus_link_state{job="shop", instance="a", link="stuck", bucket="orders", state="copying"}', values: 1x30}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="a", link="stuck", bucket="orders"}', values: 0+60x30}
      - {series: 'annulus_link_keys_received_total{job="shop", instance="b", link="stuck", bucket="orders"}', values: 600x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="AnnulusLinkBehind", job="shop", link="stuck", bucket="orders"}', value: 1}

  - name: what a node that is cut off says about a link does not count
    interval: 1m
    input_series:
      - {series: 'annulus_ready{job="shop", instance="a"}', values: 1x30}
      - {series: 'annulus_ready{job="shop", instance="b"}', values: 0x30}
      - {series: 'annulus_link_state{job="shop", instance="a", link="dr", bucket="carts", state="failing"}', values: 0x30}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="a", link="dr", bucket="carts"}', values: 1x30}
      - {series: 'annulus_link_state{job="shop", instance="b", link="dr", bucket="carts", state="failing"}', values: 1x30}
      - {series: 'annulus_link_differs{job="shop", instance="b", link="dr"}', values: 1x30}
      - {series: 'annulus_link_behind_seconds{job="shop", instance="b", link="dr", bucket="carts"}', values: 0+60x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="AnnulusNodeNotReady", job="shop", instance="b"}', value: 1}

  - name: disks damage data
    interval: 1m
    input_series:
      - {series: 'annulus_hints_lost_total{job="shop", instance="a"}', values: 0 0 1x90}
      - {series: 'annulus_damaged_records_total{job="shop", instance="b"}', values: 0 0 4x90}
      - {series: 'annulus_engine_set_aside{job="shop", instance="b"}', values: 0x90}
      - {series: 'annulus_engine_set_aside{job="shop", instance="c"}', values: 0 0 1x90}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="AnnulusHintsLost", job="shop", instance="a"}', value: 1}
          - {labels: '{alertname="AnnulusDataDamaged", job="shop", instance="b"}', value: 1}
          - {labels: '{alertname="AnnulusDataDamaged", job="shop", instance="c"}', value: 1}
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="AnnulusDataDamaged", job="shop", instance="c"}', value: 1}

  - name: a disk fills up, and is then full
    interval: 1m
    input_series:
      - {series: 'annulus_disk_free_bytes{job="shop", instance="a"}', values: 10000-100x90 900x40}
      - {series: 'annulus_disk_min_free_bytes{job="shop", instance="a"}', values: 1000x130}
      - {series: 'annulus_disk_full{job="shop", instance="a"}', values: 0x90 1x40}
      - {series: 'annulus_partitions_under_replicated{job="shop", instance="a"}', values: 0x90 1024x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 50m, exp_samples: []}
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="AnnulusDiskFillingUp", job="shop", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 130m
        exp_samples:
          - {labels: '{alertname="AnnulusDiskFull", job="shop", instance="a"}', value: 1}

  - name: groups miss their leaders briefly, then on one node that is cut off, then on all nodes
    interval: 1m
    input_series:
      - {series: 'annulus_groups_without_leader{job="shop", instance="a"}', values: 0 80 0x7 256x20 0x9}
      - {series: 'annulus_groups_without_leader{job="shop", instance="b"}', values: 0 80 0x17 40x10 0x9}
      - {series: 'annulus_groups_closed{job="shop", instance="a"}', values: 0x40}
      - {series: 'annulus_groups_closed{job="shop", instance="b"}', values: 0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="AnnulusGroupsWithoutLeader", job="shop"}', value: 1}
      - {expr: *firing, eval_time: 35m, exp_samples: []}

  - name: closed groups cause one alert, until other groups lose their leaders too
    interval: 1m
    input_series:
      - {series: 'annulus_groups_without_leader{job="shop", instance="a"}', values: 0x4 12x14 50x9 0x9}
      - {series: 'annulus_groups_without_leader{job="shop", instance="b"}', values: 0x4 12x14 50x9 0x9}
      - {series: 'annulus_groups_closed{job="shop", instance="a"}', values: 0x4 12x24 0x9}
      - {series: 'annulus_groups_closed{job="shop", instance="b"}', values: 0x4 12x24 0x9}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="AnnulusGroupsClosed", job="shop"}', value: 1}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="AnnulusGroupsClosed", job="shop"}', value: 1}
          - {labels: '{alertname="AnnulusGroupsWithoutLeader", job="shop"}', value: 1}
      - {expr: *firing, eval_time: 35m, exp_samples: []}

  - name: a consumer stops, and Kafka fails
    interval: 1m
    input_series:
      - {series: 'annulus_consumer_updated_seconds{job="shop", instance="a", consumer="search"}', values: 0x90}
      - {series: 'annulus_consumer_updated_seconds{job="shop", instance="b", consumer="search"}', values: 0x90}
      - {series: 'annulus_kafka_failures_total{job="shop", instance="a", bucket="carts"}', values: 0+2x90}
      - {series: 'annulus_kafka_changes_total{job="shop", instance="a", bucket="carts"}', values: 7x90}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="AnnulusConsumerStalled", job="shop", consumer="search"}', value: 1}
          - {labels: '{alertname="AnnulusKafkaFailing", job="shop", instance="a", bucket="carts"}', value: 1}

  - name: one of two backups stops
    interval: 1m
    input_series:
      - {series: 'annulus_consumer_updated_seconds{job="shop", instance="a", consumer="annulus-backup-1"}', values: 0x90}
      - {series: 'annulus_consumer_updated_seconds{job="shop", instance="a", consumer="annulus-backup-2"}', values: 0+60x90}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="AnnulusBackupStopped", job="shop", consumer="annulus-backup-1"}', value: 1}

  - name: certificates expire together, and a file is unusable
    interval: 1m
    input_series:
      - {series: 'annulus_certificate_expiry_timestamp_seconds{job="shop", instance="a"}', values: 864000x10}
      - {series: 'annulus_certificate_expiry_timestamp_seconds{job="shop", instance="b"}', values: 864000x10}
      - {series: 'annulus_certificate_file_unusable{job="shop", instance="a"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="AnnulusCertificateExpiring", job="shop"}', value: 1}
          - {labels: '{alertname="AnnulusCertificateUnusable", job="shop", instance="a"}', value: 1}
