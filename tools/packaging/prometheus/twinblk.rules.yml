# Alerts for twinblk. Scrape every data node; one job for each cluster, or a label `cluster`, keeps
# resources of one name apart. Critical is only what holds guests or may cost data.
# `runbook` is an id of twinblk-errors(7), which says what to do.
groups:
  - name: twinblk
    rules:
      - alert: SuspendedIO
        expr: max by (job, instance, resource, reason) (twinblk_resource_suspended) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: guests of {{ $labels.resource }} wait ({{ $labels.reason }})'
          runbook: E0503

      # A host that is cut off also reports this, while the other one serves.
      - alert: NobodyServes
        expr: >-
          max by (job, resource) (twinblk_problem{id="E0504"}) == 1
          unless on (job, resource) max by (job, resource) (twinblk_resource_primary) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: no node serves {{ $labels.resource }}'
          runbook: E0504

      # Name the job as it is in your prometheus.yml if "twinblk" is not part of it.
      - alert: AllDown
        expr: max by (job) (up{job=~".*twinblk.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: no host of {{ $labels.job }} answers'
          runbook: E0601

      # A resource that has never had a Primary counts on no replica yet, and nobody waits for it.
      - alert: NoUpToDateCopy
        expr: >-
          max by (job, resource, volume) (twinblk_volume_uptodate_copies) == 0
          unless on (job, resource) max by (job, resource) (twinblk_in_sync_replicas) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: no reachable node has an up-to-date copy of {{ $labels.resource }}'
          runbook: E0504

      # Served, but no client gets in: the socket is gone, or a restore has not ended.
      - alert: ClientsLockedOut
        expr: max by (job, resource, id) (twinblk_problem{id=~"W0251|W0311", severity="critical"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: no client can connect to {{ $labels.resource }}'
          runbook: '{{ $labels.id }}'

      # A single error can leave a filesystem read-only, so the alert outlasts the problem.
      - alert: ClientErrors
        expr: max by (job, resource) (max_over_time(twinblk_problem{id="W0421", severity="critical"}[15m])) == 1
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: clients of {{ $labels.resource }} got I/O errors'
          runbook: W0421

      - alert: Diverged
        expr: max by (job, resource, id) (twinblk_problem{id=~"E03.*"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: the two replicas of {{ $labels.resource }} have different histories'
          runbook: E0301

      - alert: VerifyFoundDifferences
        expr: max by (job, instance, resource, volume) (twinblk_verify_out_of_sync_bytes) > 0
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: {{ $value | humanize1024 }}B of {{ $labels.resource }} differ between the replicas'
          runbook: W0140

      - alert: Degraded
        expr: >-
          max by (job, resource, volume) (twinblk_volume_uptodate_copies) < 2
          unless on (job, resource) max by (job, resource) (twinblk_in_sync_replicas) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: up-to-date copies of {{ $labels.resource }}: {{ $value }}'
          runbook: W0108

      - alert: GuestDown
        expr: max by (job, instance, resource) (twinblk_problem{id="W0145"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: the guest of {{ $labels.resource }} does not run as it should, or could not run on {{ $labels.instance }}'
          runbook: W0145

      - alert: PathLost
        expr: >-
          twinblk_peer_path_up == 0
          and on (job, instance, resource, peer)
          max by (job, instance, resource, peer) (twinblk_peer_path_up) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: nothing arrives from {{ $labels.peer }} over {{ $labels.path }}; {{ $labels.resource }} has only one network path left'
          runbook: W0152

      - alert: VoteMissing
        expr: >-
          max by (job, instance, id) (twinblk_node_problem{id="W0138"}) == 1
          or max by (job, instance, id) (twinblk_problem{id="W0155"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: {{ $labels.instance }} reports a voter without a vote; the next failure may hold writes'
          runbook: '{{ $labels.id }}'

      - alert: AutomationOff
        expr: max by (job, instance, id) (twinblk_node_problem{id=~"W014[234]"}) == 1
        for: 12h
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: {{ $labels.instance }} takes nothing over, because of a command more than 12 hours ago'
          runbook: '{{ $labels.id }}'

      - alert: ArbitratorLost
        expr: twinblk_voters_seen < twinblk_voters
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: {{ $labels.instance }} does not hear one of the voters; the next failure may hold writes'
          runbook: W0137

      # Two copies can make both hosts serve.
      - alert: ArbitratorCopied
        expr: max by (job, instance) (twinblk_node_problem{id="W0156"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: {{ $labels.instance }} sees an arbitrator that runs twice, or from an older copy'
          runbook: W0156

      - alert: CertificateExpires
        expr: max by (job, instance) (twinblk_node_problem{id="W0149"}) == 1
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: the certificate of {{ $labels.instance }} for NBD over TCP expires soon'
          runbook: W0149

      # Guests on other machines lose their disks at the next failover or restart.
      - alert: CertificateExpired
        expr: min by (job, instance) (twinblk_nbd_certificate_expiry_timestamp_seconds) - time() <= 0
        labels: {severity: critical}
        annotations:
          summary: 'twinblk: the certificate of {{ $labels.instance }} for NBD over TCP has expired'
          runbook: E0124

      # Every other problem that `twinadm status --check` counts. Left out are the ids that have a rule of their own,
      # and notes.
      - alert: NodeProblem
        expr: >-
          max by (job, instance, id)
          (twinblk_node_problem{id!~"E0124|W013[78]|W014[2349]|W015[46]|W0162|W024[145]|W0420"}) == 1
          and on (job, instance) twinblk_health > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: {{ $labels.instance }} reports {{ $labels.id }}; twinadm status there names the cause'
          runbook: '{{ $labels.id }}'

      - alert: ResourceProblem
        expr: >-
          max by (job, instance, resource, id)
          (twinblk_problem{id!~"E03.*|E050[34]|W0107|W014[05]|W015[025]|W042[01]", severity!="critical"}) == 1
          unless on (job, resource) max by (job, resource) (twinblk_volume_uptodate_copies) < 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: {{ $labels.instance }} reports {{ $labels.id }} for {{ $labels.resource }}; twinadm status there names the cause'
          runbook: '{{ $labels.id }}'

      # As long as for AutomationOff, since it is normal while the other host is drained.
      - alert: NoFailover
        expr: max by (job, instance) (twinblk_node_problem{id="W0244"}) == 1
        for: 12h
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: the other host could not take over from {{ $labels.instance }}'
          runbook: W0244

      - alert: ResyncStalled
        expr: >-
          delta(twinblk_resync_done_bytes[10m]) <= 0
          and on (job, instance, resource, volume, peer)
          twinblk_peer_replication_state{state="SyncTarget"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: the resync of {{ $labels.resource }} makes no progress'
          runbook: W0183

      - alert: OutOfSyncWhileHealthy
        expr: >-
          twinblk_peer_out_of_sync_bytes > 0
          and on (job, instance, resource, volume, peer)
          twinblk_peer_replication_state{state="Established"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: blocks of {{ $labels.resource }} are marked as different, but nothing copies them'
          runbook: W0183

      - alert: Flapping
        expr: increase(twinblk_peer_reconnects_total[1h]) > 5
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: the connection of {{ $labels.resource }} to {{ $labels.peer }} breaks again and again'
          runbook: W0172

      # A single restart of the other daemon is not a problem.
      - alert: LeaseNarrow
        expr: increase(twinblk_lease_narrow_total[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: answers reach {{ $labels.instance }} so late that the nodes nearly lose each other'
          runbook: W0205

      - alert: WireSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, resource, le)
          (rate(twinblk_write_latency_seconds_bucket{stage="wire"}[5m]))) > 0.005
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: writes to {{ $labels.resource }} wait {{ $value | humanizeDuration }} for the network'
          runbook: W0163

      - alert: ConfigDrift
        expr: twinblk_config_drift == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: {{ $labels.instance }} and {{ $labels.peer }} run with different configuration files'
          runbook: W0162

      # A daemon forgets at a restart when the replicas were compared; the time then counts from its start. A resource
      # that is new is not due yet. Prometheus usually remembers 15 days.
      - alert: VerifyStale
        expr: >-
          time() - max by (job, resource) (twinblk_verify_last_end_timestamp_seconds) > 35 * 86400
          or max by (job, resource) (twinblk_resource_primary == 1 and on (job, instance)
          time() - twinblk_start_time_seconds > 35 * 86400)
          and on (job, resource) max by (job, resource) (twinblk_resource_primary offset 14d)
          unless on (job, resource) twinblk_verify_last_end_timestamp_seconds
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: the replicas of {{ $labels.resource }} were not compared for weeks'
          runbook: W0173

      # For daily backups. The time is 0 from the first scheduled run until a backup succeeds, which `for` waits for.
      - alert: BackupStale
        expr: time() - max by (job, resource) (twinblk_backup_last_success_timestamp_seconds) > 36 * 3600
        for: 12h
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: the last good backup of {{ $labels.resource }} is more than two days old'
          runbook: W0315

      - alert: NotPreferred
        expr: >-
          twinblk_resource_preferred == 1
          and on (job, instance, resource) twinblk_resource_primary == 0
          and on (job, instance, resource) twinblk_resource_up == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: 'twinblk: {{ $labels.resource }} is not on {{ $labels.instance }}, its preferred node'
          runbook: W0182

      # Name the job as it is in your prometheus.yml if "twinblk" is not part of it.
      - alert: Down
        expr: up{job=~".*twinblk.*"} == 0 or absent(twinblk_build_info)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'twinblk: {{ if $labels.instance }}{{ $labels.instance }} does not answer{{ else }}no node is scraped{{ end }}'
          runbook: E0601
