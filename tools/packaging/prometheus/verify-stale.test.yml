# Apart from the others, since it looks at weeks: promtool test rules verify-stale.test.yml
rule_files: [twinblk.rules.yml]
evaluation_interval: 1d
tests:
  - name: five weeks without a comparison
    interval: 1d
    input_series:
      - {series: 'twinblk_build_info{job="twinblk", instance="a"}', values: '1x40'}
      - {series: 'twinblk_start_time_seconds{job="twinblk", instance="a"}', values: '0x40'}
      - {series: 'twinblk_resource_primary{job="twinblk", instance="a", resource="never"}', values: '1x40'}
      - {series: 'twinblk_resource_primary{job="twinblk", instance="a", resource="lately"}', values: '1x40'}
      # Created after 30 days, on a daemon that has run for longer than five weeks.
      - {series: 'twinblk_resource_primary{job="twinblk", instance="a", resource="new"}', values: '_x29 1x10'}
      - {series: 'twinblk_verify_last_end_timestamp_seconds{job="twinblk", instance="a", resource="lately", volume="0", peer="b"}', values: '2592000x40'}
      - {series: 'twinblk_verify_last_end_timestamp_seconds{job="twinblk", instance="a", resource="once", volume="0", peer="b"}', values: '86400x40'}
    alert_rule_test:
      - {eval_time: 30d, alertname: VerifyStale}
      - eval_time: 37d
        alertname: VerifyStale
        exp_alerts:
          - exp_labels: {severity: warning, job: twinblk, resource: never}
            exp_annotations:
              summary: 'twinblk: the replicas of never were not compared for weeks'
              runbook: W0173
          - exp_labels: {severity: warning, job: twinblk, resource: once}
            exp_annotations:
              summary: 'twinblk: the replicas of once were not compared for weeks'
              runbook: W0173
  - name: the newest backup that either host knows of counts
    interval: 1d
    input_series:
      - {series: 'twinblk_backup_last_success_timestamp_seconds{job="twinblk", instance="a", resource="web"}', values: '0x9'}
      - {series: 'twinblk_backup_last_success_timestamp_seconds{job="twinblk", instance="b", resource="web"}', values: '0+86400x4 345600x4'}
    alert_rule_test:
      - {eval_time: 5d, alertname: BackupStale}
      - eval_time: 7d
        alertname: BackupStale
        exp_alerts:
          - exp_labels: {severity: warning, job: twinblk, resource: web}
            exp_annotations:
              summary: 'twinblk: the last good backup of web is more than two days old'
              runbook: W0315
