# Alert rules for annulus. They need Prometheus 2.42 or later. The manual is docs/monitoring.md.
#
# A cluster is all targets with the same `job` label. The name of the job does not matter.
# `critical` means that clients or data are affected now. `warning` can wait for working hours.
# An alert for a consequence stays quiet while there is one for its cause, so a dead node causes one alert.
groups:
  # One group, because the rules of a group run in order, and the alerts use the recorded series.
  - name: annulus
    rules:
      # --- what the alerts share -------------------------------------------------------------------------------------

      # The jobs in which a node has ever answered. The rule reads its own result, so it remembers a cluster that is down.
      - record: job:annulus_targets:count
        expr: |
          count by (job) (up)
          and on (job) (annulus_ready or last_over_time(job:annulus_targets:count[1d]))

      # The nodes that no other node hears. A node that is cut off hears nobody, but that does not list the others.
      - record: job_peer:annulus_peer_down:seconds
        expr: |
          min by (job, peer) (annulus_peer_silent_seconds) > 15

      # Only ready nodes count, because all regions are away for a node that is cut off.
      - record: job_region:annulus_region_away:max
        expr: |
          max by (job, region) (annulus_region_away and on (job, instance) annulus_ready == 1) == 1

      - record: job_peer:annulus_replication_behind_writes:max
        expr: |
          max by (job, peer) (annulus_replication_behind_writes and annulus_peer_silent_seconds <= 15)

      # --- what clients notice ---------------------------------------------------------------------------------------

      - alert: AnnulusClusterDown
        expr: |
          job:annulus_targets:count unless on (job) annulus_ready == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} is ready, or Prometheus can scrape none."
          description: >-
            Run `annulus status`. GET /ready says what a node waits for. If the nodes are fine, look at the targets in
            Prometheus: its token may have expired.

      # Nothing but the operator opens a closed group.
      - alert: AnnulusGroupsClosed
        expr: |
          max by (job) (annulus_groups_closed) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} groups of strong buckets of {{ $labels.job }} have lost most of their copies, and are closed."
          description: >-
            Requests for their keys fail. Run `annulus status`. If the lost disks cannot come back, run
            `annulus ring recover --accept-loss`. The latest acknowledged writes of these groups may be lost then.

      # A node that is cut off reaches no leader, but the others still serve. So the node that misses the fewest leaders counts.
      - alert: AnnulusGroupsWithoutLeader
        expr: |
          min by (job) (annulus_groups_without_leader) > max by (job) (annulus_groups_closed)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Each node of {{ $labels.job }} reaches no leader for at least {{ $value }} groups of strong buckets."
          description: >-
            Requests for their keys fail. A group needs a majority of its copies. Run `annulus status`, and bring back the
            nodes that are away, or repair the network between them.

      # Only requests for data count. GET /ready, for example, answers 503 during a harmless recovery.
      - alert: AnnulusRequestsFailing
        expr: |
          sum by (job) (rate(annulus_http_requests_total{route=~"read_key|write_key|delete_key|list|batch", status=~"500|503|504"}[5m]))
          / sum by (job) (rate(annulus_http_requests_total{route=~"read_key|write_key|delete_key|list|batch"}[5m]))
          > 0.01
          or sum by (job) (rate(annulus_http_batch_lines_failed_total[5m])) / sum by (job) (rate(annulus_http_batch_lines_total[5m])) > 0.01
        # Longer than the window, so that one short burst of errors wakes nobody.
        for: 6m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail."
          description: >-
            Run `annulus status`, and bring back the nodes that are away or have full disks. The body of each failed
            response names the reason.

      # Unlike annulus_shed_total, this leaves out the requests that exceed the limits of an account. Those are refused on purpose.
      - alert: AnnulusOverloaded
        expr: |
          sum by (job) (rate(annulus_overloaded_total[5m]))
          / sum by (job) (rate(annulus_http_requests_total[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} is overloaded, and refuses {{ $value | humanizePercentage }} of the requests."
          description: >-
            Find the clients that send so much, and limit their accounts with `annulus account set`. Or add nodes.

      - alert: AnnulusRequestsSlow
        expr: |
          histogram_quantile(0.99,
            sum by (job, le) (rate(annulus_http_request_duration_seconds_bucket{route=~"read_key|write_key|delete_key"}[5m]))
          ) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of the reads and writes at {{ $labels.job }} take longer than a second."
          description: >-
            Look for a slow disk or a full connection between regions: see "Time per sync" and "Wait for the network" on the dashboard.

      # --- nodes and regions -----------------------------------------------------------------------------------------

      - alert: AnnulusNodeDown
        expr: |
          job_peer:annulus_peer_down:seconds
        for: 5m
        # A node that restarts counts the silence of its peers from 0 again.
        keep_firing_for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No other node of {{ $labels.job }} hears {{ $labels.peer }}."
          description: >-
            Its keys have one copy less. Start the node, or repair its network: `annulus status` says who cannot connect to
            whom. It catches up by itself. If it will not return, run `annulus ring remove --lost {{ $labels.peer }}`.

      - alert: AnnulusRingForked
        expr: |
          max by (job) (annulus_peers_forked) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Nodes of {{ $labels.job }} belong to different generations."
          description: >-
            At most one side serves until you choose one. `annulus overview` names the sides.
            See docs/ring.md#if-two-generations-meet.

      - alert: AnnulusNodeNotReady
        expr: |
          annulus_ready == 0 and on (job) annulus_ready == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} runs, but does not serve requests."
          description: >-
            GET /ready and the node's log give the reason, such as a failed disk or a lost network.

      # No metric says which target is which peer. So this rule compares the numbers.
      - alert: AnnulusScrapeFailing
        expr: |
          count by (job) (up == 0)
          - (count by (job) (job_peer:annulus_peer_down:seconds) or 0 * job:annulus_targets:count)
          > 0
          and on (job) annulus_ready == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $value }} of the targets of {{ $labels.job }}, although the cluster does not report them as down."
          description: >-
            These nodes have no alerts now. The targets page of Prometheus shows the error. If a node has left the cluster,
            remove its target.

      - alert: AnnulusRegionAway
        expr: |
          job_region:annulus_region_away:max
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Nodes of {{ $labels.job }} reach no node in region {{ $labels.region }}."
          description: >-
            Requests with each_quorum fail. Check the region and the network to it. If it is down, send its clients to another
            region. It catches up by itself when it returns.

      # --- copies ----------------------------------------------------------------------------------------------------

      - alert: AnnulusUnderReplicated
        expr: |
          max by (job) (annulus_partitions_under_replicated) > 0
          unless on (job) (job_peer:annulus_peer_down:seconds or job_region:annulus_region_away:max)
          unless on (job) (annulus_disk_full == 1 or annulus_ready == 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have too few copies, although no node is down."
          description: >-
            A node is recovering, or two nodes cannot reach each other. `annulus status` says which. Do not restart or empty
            another node until this has ended.

      # Under load, a peer always lacks the writes of the last seconds. After an absence it lacks more, but their number falls.
      - alert: AnnulusReplicaBehind
        expr: |
          job_peer:annulus_replication_behind_writes:max > 1000
          and job_peer:annulus_replication_behind_writes:max > on (job) group_left () 60 * sum by (job) (rate(annulus_writes_total[5m]))
          and job_peer:annulus_replication_behind_writes:max >= job_peer:annulus_replication_behind_writes:max offset 10m
          unless on (job) (annulus_disk_full == 1 or annulus_region_behind_seconds > 60)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} of {{ $labels.job }} lacks {{ $value | humanize }} writes, and does not catch up."
          description: >-
            Check its disk, its network and its log. Raise --catch-up-rate on the other nodes if they have this limit.

      - alert: AnnulusRegionBehind
        expr: |
          max by (job, region) (annulus_region_behind_seconds and on (job, instance) annulus_ready == 1) > 60
          unless on (job, region) job_region:annulus_region_away:max
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Region {{ $labels.region }} of {{ $labels.job }} is {{ $value | humanizeDuration }} behind."
          description: >-
            If another region is lost now, its writes of this time may be lost. Run `annulus regions`. If MISSING grows, the
            network or --region-bandwidth carries less than clients write.

      # --- links from other clusters ---------------------------------------------------------------------------------

      # Every node reports every link. Only ready nodes count, because one that is cut off has old news.
      - alert: AnnulusLinkDiffers
        expr: |
          max by (job, link) (annulus_link_differs and on (job, instance) annulus_ready == 1) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Link {{ $labels.link }} of {{ $labels.job }} has stopped, because its bucket has data that the source lacks."
          description: >-
            The source may have lost data, or the standby was written to. The link waits for your decision.
            `annulus link verify {{ $labels.link }}` names the keys, and `annulus link repair` keeps or drops them.
            See docs/links.md#when-a-link-fails.

      # A link that differs is failing too, but needs other advice.
      - alert: AnnulusLinkFailing
        expr: |
          max by (job, link, bucket) (annulus_link_state{state="failing"} and on (job, instance) annulus_ready == 1) == 1
          unless on (job, link) (annulus_link_differs == 1 and on (job, instance) annulus_ready == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} of {{ $labels.job }} is failing, so bucket {{ $labels.bucket }} does not follow its source."
          description: >-
            `annulus link list` gives the reason. The link keeps trying. If the source is lost and the bucket is a standby,
            run `annulus link promote {{ $labels.link }}`. See docs/links.md#when-a-link-fails.

      # A link that fails only now and then never causes the alert above, so it must cause this one. A copy of a whole
      # bucket may take hours, and is fine while keys arrive.
      - alert: AnnulusLinkBehind
        expr: |
          max by (job, link, bucket) (annulus_link_behind_seconds and on (job, instance) annulus_ready == 1) > 300
          unless on (job, link) (
            min_over_time(annulus_link_state{state="failing"}[5m]) == 1 and on (job, instance) annulus_ready == 1
          )
          unless on (job, link) (
            annulus_link_state{state="copying"} == 1 and on (job, link) rate(annulus_link_keys_received_total[5m]) > 0
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} of {{ $labels.job }} is {{ $value | humanizeDuration }} behind its source."
          description: >-
            If the source is lost now, bucket {{ $labels.bucket }} lacks the writes of this time. Run `annulus link list`,
            and check the network between the clusters and the load of both. See docs/links.md#when-a-link-fails.

      # --- disks -----------------------------------------------------------------------------------------------------

      - alert: AnnulusHintsLost
        expr: |
          increase(annulus_hints_lost_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has dropped damaged hints. Acknowledged writes may be lost."
          description: >-
            The node's log names the owners that the hints were for. A write is lost only if none of its owners has it. Check
            the disk.

      - alert: AnnulusDataDamaged
        expr: |
          increase(annulus_damaged_records_total[1h]) > 0 or annulus_engine_set_aside == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has found damaged data on its disk."
          description: >-
            The other owners refill the node. If it happens again, replace the disk. If the data directory has a folder
            damaged-engine-*, delete that once GET /ready answers 200.

      - alert: AnnulusDiskFull
        expr: |
          annulus_disk_full == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} of {{ $labels.job }} is full, so the node stores no new values."
          description: >-
            Enlarge the disk, or delete other files on it. Deleting keys does not free space at once. If more disks fill up,
            writes fail.

      # The shorter window keeps one large import from looking like a trend.
      - alert: AnnulusDiskFillingUp
        expr: |
          predict_linear(annulus_disk_free_bytes[6h], 24 * 3600) < annulus_disk_min_free_bytes
          and predict_linear(annulus_disk_free_bytes[30m], 24 * 3600) < annulus_disk_min_free_bytes
          unless annulus_disk_full == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} of {{ $labels.job }} will be full within a day."
          description: >-
            Enlarge the disk, or add nodes. The estimate follows the last six hours, and the disk is still filling.

      # --- readers of changes ----------------------------------------------------------------------------------------

      - alert: AnnulusConsumerStalled
        expr: |
          time() - max by (job, consumer) (annulus_consumer_updated_seconds{consumer!~"annulus-backup-.*"}) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Consumer {{ $labels.consumer }} of {{ $labels.job }} has stored no position for {{ $value | humanizeDuration }}."
          description: >-
            Start its program before the nodes drop its changes (--consumer-history, --consumer-lifetime). If nobody needs
            it, run `annulus consumer delete {{ $labels.consumer }}`.

      - alert: AnnulusBackupStopped
        expr: |
          time() - max by (job, consumer) (annulus_consumer_updated_seconds{consumer=~"annulus-backup-.*"}) > 120
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "A backup of {{ $labels.job }} has made no point for {{ $value | humanizeDuration }}."
          description: >-
            Check that `annulus backup run` is running, and read its log. If you no longer want this backup, run
            `annulus consumer delete {{ $labels.consumer }}`.

      - alert: AnnulusKafkaFailing
        expr: |
          increase(annulus_kafka_failures_total[5m]) > 0 unless increase(annulus_kafka_changes_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} cannot copy bucket {{ $labels.bucket }} to Kafka."
          description: >-
            The node's log gives the reason. The node keeps trying.

      # --- certificates ----------------------------------------------------------------------------------------------

      # One alert for the cluster, because its certificates usually expire together. The limit is below 30 days, because
      # that is when tools often renew a certificate by themselves.
      - alert: AnnulusCertificateExpiring
        expr: |
          min by (job) (annulus_certificate_expiry_timestamp_seconds) - time() < 21 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.job }} expires in {{ $value | humanizeDuration }}."
          description: >-
            New connections fail after that. `annulus status` names the node. Run `annulus cert renew`, and copy the new
            files to the nodes. They need no restart.

      - alert: AnnulusCertificateUnusable
        expr: |
          annulus_certificate_file_unusable == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} cannot use its certificate file."
          description: >-
            The node still uses the earlier certificate, but may not start again. Its log says what is wrong with the file.
