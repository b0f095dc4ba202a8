# `make generate` writes this file from docs/telemetry/alerts.yml. Do not edit it.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: holdfast
spec:
  # Alert rules for Holdfast, scraped as the job "holdfast" at least once a minute. Adjust the thresholds to your load.
  # Every rule keeps the label "namespace", by which the Prometheus Operator routes alerts. The label may be absent.
  # Each alert has a finding of `holdfast doctor`. Its runbook_url is a path in Holdfast's repository.
  groups:
    - name: holdfast
      rules:
        # This series exists while a cluster has no leader, and for the first three minutes of a new leader.
        - record: holdfast:electing
          expr: >-
            group by (namespace) (last_over_time(up{job="holdfast"}[1d])) unless on (namespace) holdfast_leader == 1
            or group by (namespace) (holdfast_leader == 1 unless holdfast_raft_term == holdfast_raft_term offset 3m)

        # Only the leader exports most series, so an election would resolve their alerts. Such an alert therefore
        # ends with "or holdfast:held_alerts", which keeps it open, with the value 0, if it was already firing.
        # A new leader also times running calls afresh, so a call that hangs looks healthy for some minutes.
        # The last two parts hold the alerts about such calls until the group moves on, or the call is stuck again.
        - record: holdfast:held_alerts
          expr: >-
            0 * ALERTS{alertname=~"Holdfast.+", alertstate="firing"} and on (namespace) holdfast:electing
            or holdfast:held_alerts{alertname="HoldfastGroupStandsStill"}
            and on (namespace, group) holdfast_group_running > 0
            unless on (namespace, group) holdfast_settle_acks_total > holdfast_settle_acks_total offset 1m
            or holdfast:held_alerts{alertname="HoldfastKeyStuck"}
            and on (namespace, group, topic) (
              holdfast_group_running > 0 and deriv(holdfast_group_lag_seconds[3m]) > 0.95 unless holdfast_group_stuck > 0
            )

        # Service discovery drops a broker that has no address, so the rule also counts the targets that vote.
        # The range bridges a rolling restart, during which some broker is always missing.
        - alert: HoldfastBrokerDown
          expr: >-
            up{job="holdfast"} == 0
            or count by (namespace) (
              max_over_time(up{job="holdfast"}[2m]) unless on (namespace, instance) last_over_time(holdfast_voter[2m]) == 0
            ) < max by (namespace) (holdfast_cluster_voters)
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: '{{ with $labels.instance }}Broker {{ . }} does not answer{{ else }}A broker is missing from the targets of Prometheus{{ end }}'
            description: 'The cluster keeps working while a majority of its brokers is up. Start the broker that "holdfast cluster status" names. If all brokers run, let Prometheus scrape them again.'
            runbook_url: docs/operate/on-call.md#holdfastbrokerdown

        # The rule asks all brokers, because the leader may work although Prometheus does not scrape it.
        - alert: HoldfastNoLeader
          expr: >-
            holdfast:electing unless on (namespace) holdfast_has_leader == 1
            or on () absent(holdfast_has_leader)
          # Wait for two scrapes, because a single scrape can fall into a start or an election.
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: 'The cluster has no leader, so no records are published or delivered'
            description: 'Start a majority of the brokers, and check the network between them.'
            runbook_url: docs/operate/on-call.md#holdfastnoleader

        - alert: HoldfastBrokerCutOff
          expr: >-
            holdfast_has_leader == 0 and on (namespace) holdfast_leader == 1
            or holdfast_has_leader == 0 and on (namespace, instance) holdfast:held_alerts{alertname="HoldfastBrokerCutOff"}
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: 'Broker {{ $labels.instance }} cannot reach the leader'
            description: 'Check the network between the peer ports of the brokers. The log of this broker names those that it cannot reach.'
            runbook_url: docs/operate/on-call.md#holdfastbrokercutoff

        # A rolling restart may change the leader once for each broker.
        - alert: HoldfastLeaderChanges
          expr: >-
            round(max by (namespace) (increase(holdfast_leader_changes_total[10m])))
            > clamp_min(max by (namespace) (holdfast_cluster_voters), 3)
          labels: {severity: warning}
          annotations:
            summary: 'The leader has changed {{ $value | printf "%.0f" }} times in 10 minutes'
            description: 'Look for slow disks, busy processors and lost packets.'
            runbook_url: docs/operate/on-call.md#holdfastleaderchanges

        - alert: HoldfastFollowerBehind
          expr: >-
            max by (namespace, peer) (holdfast_follower_lag) > 10000
            or max by (namespace, peer) (holdfast:held_alerts{alertname="HoldfastFollowerBehind"})
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: 'Broker {{ $labels.peer }} is {{ with $value }}{{ . | printf "%.0f" }} log entries {{ end }}behind the leader'
            description: 'The broker is down, is catching up, or has a slow disk or network.'
            runbook_url: docs/operate/on-call.md#holdfastfollowerbehind

        - alert: HoldfastStandbyBehind
          expr: >-
            max by (namespace, peer) (holdfast_standby_lag_seconds) > 30
            or max by (namespace, peer) (holdfast:held_alerts{alertname="HoldfastStandbyBehind"})
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: 'Standby {{ $labels.peer }} is {{ with $value }}{{ . | humanizeDuration }} {{ end }}behind the leader'
            description: 'A loss of the active site would lose the records of that time. Check the standby and the network between the sites.'
            runbook_url: docs/operate/on-call.md#holdfaststandbybehind

        # The range is shorter than the wait, so a single failed request raises no alert.
        # The alert names no broker, because failing uploads move with the leader.
        - alert: HoldfastArchiveFails
          expr: >-
            max by (namespace) (holdfast_archive_failing == 1
            or increase(holdfast_archive_requests_total{outcome="failed"}[4m]) > 0)
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastArchiveFails"})
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'A broker cannot use the archive'
            description: 'Old records stay on the disks, or their readers wait. For the broker and the cause, run: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfastarchivefails

        - alert: HoldfastArchiveDamaged
          expr: >-
            max by (namespace) (holdfast_archive_damaged_objects) > 0
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastArchiveDamaged"})
          labels: {severity: critical}
          annotations:
            summary: 'Objects of the archive are missing or damaged'
            description: 'Their records cannot be read, and backups and erases may fail. Run: holdfast archive verify'
            runbook_url: docs/operate/on-call.md#holdfastarchivedamaged

        - alert: HoldfastArchiveBehind
          expr: >-
            max by (namespace, topic) (holdfast_archive_lag_seconds) > 7200
            or max by (namespace, topic) (holdfast:held_alerts{alertname="HoldfastArchiveBehind"})
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: 'Records of {{ $labels.topic }} have waited {{ with $value }}{{ . | humanizeDuration }} {{ end }}for the archive'
            description: 'Old records stay on the disks of the brokers. If the waiting bytes do not fall, check the store. Run: holdfast archive status'
            runbook_url: docs/operate/on-call.md#holdfastarchivebehind

        # The range bridges a change of leader. An erase may wait five minutes for an interrupted upload.
        - alert: HoldfastEraseStuck
          expr: >-
            max by (namespace) (max_over_time(holdfast_erase_waiting[3m])) > 0
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastEraseStuck"})
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: 'An erase cannot finish'
            description: 'The records or their bytes remain. For the cause, run: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfasterasestuck

        # The range remembers a backup while the brokers that know of it are away. The alert ends after a week.
        - alert: HoldfastBackupStopped
          expr: time() - max by (namespace) (max_over_time(holdfast_backup_last_timestamp_seconds[7d])) > 26 * 3600 < 7 * 86400
          labels: {severity: warning}
          annotations:
            summary: 'The last backup was stored {{ $value | humanizeDuration }} ago'
            description: 'Take a backup at least daily. If a job does so, its log says why it fails.'
            runbook_url: docs/operate/on-call.md#holdfastbackupstopped

        - alert: HoldfastCertificateExpires
          expr: >-
            min by (namespace, holder) (holdfast_certificate_remaining_seconds) < 14 * 86400
            or max by (namespace, holder) (holdfast:held_alerts{alertname="HoldfastCertificateExpires"})
          labels: {severity: warning}
          annotations:
            summary: 'The certificate of a {{ $labels.holder }} expires {{ with $value }}in {{ . | humanizeDuration }}{{ else }}soon{{ end }}'
            description: 'Renew it, or connections will fail. To see whose it is, run as an administrator: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfastcertificateexpires

        # The metrics of tokens name no identity, because anybody may read the brokers' metrics.
        - alert: HoldfastTokenExpires
          expr: >-
            max by (namespace) (holdfast_tokens_expiring) > 0
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastTokenExpires"})
          labels: {severity: warning}
          annotations:
            summary: 'The last token of an identity expires soon'
            description: 'Give its programs a new token. To see whose it is, run as an administrator: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfasttokenexpires

        - alert: HoldfastTokenExpired
          expr: >-
            max by (namespace) (holdfast_tokens_expired_in_use) > 0
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastTokenExpired"})
          labels: {severity: warning}
          annotations:
            summary: 'Clients are refused because their token has expired'
            description: 'Give them a new token. To see whose it is, run as an administrator: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfasttokenexpired

        - alert: HoldfastStorageFull
          expr: >-
            min by (namespace) (holdfast_storage_writable) == 0
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastStorageFull"})
          labels: {severity: critical}
          annotations:
            summary: 'Publishes are refused because the storage is full'
            description: 'Raise quota_bytes, free disk space, set a retention or delete topics.'
            runbook_url: docs/operate/on-call.md#holdfaststoragefull

        - alert: HoldfastStorageNearlyFull
          expr: >-
            (holdfast_storage_disk_free_bytes < 5e9
            and holdfast_storage_disk_free_bytes < holdfast_storage_quota_bytes - holdfast_storage_used_bytes)
            or holdfast_storage_used_bytes / holdfast_storage_quota_bytes > 0.8
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'Broker {{ $labels.instance }} is running out of storage'
            description: 'Add space, or shorten the retention of the largest topics. To see whether the disk or quota_bytes is the limit, run: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfaststoragenearlyfull

        - alert: HoldfastPublishRefused
          expr: >-
            sum by (namespace, reason) (rate(holdfast_rejections_total{call="publish"}[5m])) > 0.1
            or max by (namespace, reason) (holdfast:held_alerts{alertname="HoldfastPublishRefused"})
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: 'Publishes are refused: {{ $labels.reason }}'
            description: 'The errors of the publishers say what to do. For their topics and identities, run: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfastpublishrefused

        - alert: HoldfastPublishSlow
          expr: >-
            histogram_quantile(0.99, sum by (namespace, le) (rate(holdfast_publish_duration_seconds_bucket[5m]))) > 0.5
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastPublishSlow"})
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'The slowest 1 % of publishes take {{ with $value }}longer than {{ . | humanizeDuration }}{{ else }}too long{{ end }}'
            description: 'Move other work off the disks and processors of the brokers, and check the network between them.'
            runbook_url: docs/operate/on-call.md#holdfastpublishslow

        # The lag is the median of a minute, so a burst, such as the members' return after an election, does not count.
        - alert: HoldfastLeaderSaturated
          expr: >-
            max by (namespace) (holdfast_process_loop_lag_seconds and holdfast_leader == 1) >= 0.015
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastLeaderSaturated"})
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'The leader cannot keep up, because its event loop is saturated'
            description: >-
              {{ with printf "sort_desc(holdfast_busy_group_delivery_rate{namespace=%q})" $labels.namespace | query -}}
              The busiest groups, in deliveries a second:
              {{- range $at, $it := . }}{{ if $at }},{{ end }} {{ $it.Labels.group }} ({{ printf "%.1f" $it.Value }}){{ end }}.
              {{ end -}}
              More workers or brokers would not help. Publish in batches, let fewer groups read the busy topics,
              give the leader a faster core of its own, or move some topics to another cluster.
            runbook_url: docs/operate/on-call.md#holdfastleadersaturated

        - alert: HoldfastBacklogFull
          expr: >-
            max by (namespace, group, topic) (holdfast_topic_backlog_used) >= 1
            or max by (namespace, group, topic) (holdfast:held_alerts{alertname="HoldfastBacklogFull"})
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: 'Publishes to {{ $labels.topic }} are refused because group {{ $labels.group }} is too far behind'
            description: 'The group has reached its backlog limit. If it is paused, resume it. Otherwise fix or add workers, or raise the limit.'
            runbook_url: docs/operate/on-call.md#holdfastbacklogfull

        # The alerts about lag use this age, which leaves out running jobs, planned retries, pauses and rate limits.
        # For a group that a cron job polls, record holdfast:group_allowed_delay_seconds, as
        # docs/operate/monitoring.md shows.
        # A named replay's own group is left out: its records are old on purpose, and it has alerts of its own.
        - record: holdfast:group_overdue_seconds
          expr: >-
            max by (namespace, group, topic) (holdfast_group_overdue_seconds{group!~"_replay/.*"})
            unless max by (namespace, group, topic) (holdfast_group_overdue_seconds)
            < on (group) group_left max by (group) (holdfast:group_allowed_delay_seconds)

        # A group that is polled with Receive has no members, so the rule spares one whose records run, settle or are stuck.
        # A counter is compared with its former value, because a rate over a minute needs two scrapes in that minute.
        # The counter of a new leader has no former value, and proves nothing yet.
        - alert: HoldfastGroupWithoutMembers
          expr: >-
            max by (namespace, group) (holdfast:group_overdue_seconds) > 60
            and on (namespace, group) holdfast_group_members == 0
            unless on (namespace, group) holdfast_group_running > 0
            unless on (namespace, group) (holdfast_settle_acks_total unless holdfast_settle_acks_total == holdfast_settle_acks_total offset 1m)
            unless on (namespace, group) holdfast_settle_nacks_total > holdfast_settle_nacks_total offset 1m
            unless on (namespace, group) (
              holdfast_group_stuck > 0 unless on (namespace, group) max_over_time(holdfast_group_members[1d]) > 0
            )
            or max by (namespace, group) (holdfast:held_alerts{alertname="HoldfastGroupWithoutMembers"})
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: 'Group {{ $labels.group }} has no members{{ with $value }}, and a record has waited for {{ . | humanizeDuration }}{{ end }}'
            description: 'Start the workers of the group, or delete the group if nobody needs it. If a cron job polls it, allow it a delay.'
            runbook_url: docs/operate/on-call.md#holdfastgroupwithoutmembers

        # A few records behind a stuck key are no reason to wake anybody.
        - alert: HoldfastGroupStandsStill
          expr: >-
            max by (namespace, group) (holdfast:group_overdue_seconds) > 60
            unless on (namespace, group) holdfast_group_running > 0
            unless on (namespace, group) (holdfast_settle_acks_total unless holdfast_settle_acks_total == holdfast_settle_acks_total offset 2m)
            unless on (namespace, group) ALERTS{alertname="HoldfastGroupWithoutMembers"}
            unless on (namespace, group) (
              holdfast_group_stuck > 0
              and on (namespace, group) sum by (namespace, group) (max by (namespace, group, topic, partition) (holdfast_group_lag)) < 100
            )
            or max by (namespace, group) (holdfast:held_alerts{alertname="HoldfastGroupStandsStill"})
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: 'Group {{ $labels.group }} makes no progress{{ with $value }}, and a record has waited for {{ . | humanizeDuration }}{{ end }}'
            description: 'No worker runs or settles its records. For the cause, run: holdfast group describe {{ $labels.group }}'
            runbook_url: docs/operate/on-call.md#holdfastgroupstandsstill

        # The range bridges the attempts of a failing record. With a scrape every minute, it can be empty.
        - alert: HoldfastKeyStuck
          expr: >-
            max by (namespace, group, topic) (max_over_time(holdfast_group_stuck[1m]) or holdfast_group_stuck) > 0
            unless on (namespace, group) holdfast_group_paused_seconds
            unless on (namespace, group) ALERTS{alertname="HoldfastGroupWithoutMembers", alertstate="firing"}
            or max by (namespace, group, topic) (holdfast:held_alerts{alertname="HoldfastKeyStuck"})
          for: 3m
          labels: {severity: warning}
          annotations:
            summary: 'Records of {{ $labels.topic }} are stuck in group {{ $labels.group }}'
            description: 'They keep failing, are parked or hang, and may hold back later records. For the error or the worker, run: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfastkeystuck

        # The wait is longer than those above, so that an alert that names the cause fires instead.
        - alert: HoldfastGroupLate
          expr: >-
            holdfast:group_overdue_seconds > 300
            unless on (namespace, group) ALERTS{alertname=~"HoldfastGroupWithoutMembers|HoldfastGroupStandsStill", alertstate="firing"}
            unless on (namespace, group, topic) ALERTS{alertname="HoldfastKeyStuck", alertstate="firing"}
            or max by (namespace, group, topic) (holdfast:held_alerts{alertname="HoldfastGroupLate"})
          for: 4m
          labels: {severity: warning}
          annotations:
            summary: 'Group {{ $labels.group }} is {{ with $value }}{{ . | humanizeDuration }} {{ end }}behind in topic {{ $labels.topic }}'
            description: 'To see what its records wait for, and whether more workers would help, run: holdfast group describe {{ $labels.group }}'
            runbook_url: docs/operate/on-call.md#holdfastgrouplate

        # The alerts above cannot see a partition that has no series. A short peak of load is no reason to act.
        - alert: HoldfastLagLeftOut
          expr: >-
            max by (namespace) (holdfast_metrics_left_out{kind="lagging_partitions"}) > 0
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastLagLeftOut"})
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: 'The metrics leave out {{ or $value "some" }} of the partitions that have a lag'
            description: 'Sums of the lag metrics are too low, and the alerts may miss a group. To see every partition, run: holdfast group lag'
            runbook_url: docs/operate/on-call.md#holdfastlagleftout

        # A paused group raises no alert about lag or stuck keys, so this alert finds a forgotten pause.
        - alert: HoldfastGroupPaused
          expr: >-
            max by (namespace, group) (holdfast_group_paused_seconds{group!~"_replay/.*"}) > 86400
            or max by (namespace, group) (holdfast:held_alerts{alertname="HoldfastGroupPaused"})
          labels: {severity: warning}
          annotations:
            summary: 'Group {{ $labels.group }} has been paused for {{ with $value }}{{ . | humanizeDuration }}{{ else }}over a day{{ end }}'
            description: 'A pause never ends by itself. If its reason is gone, run: holdfast group resume {{ $labels.group }}'
            runbook_url: docs/operate/on-call.md#holdfastgrouppaused

        - alert: HoldfastTimersOverdue
          expr: >-
            max by (namespace, topic) (holdfast_timers_overdue_seconds) > 60
            or max by (namespace, topic) (holdfast:held_alerts{alertname="HoldfastTimersOverdue"})
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: 'Delayed or scheduled records of topic {{ $labels.topic }} are {{ with $value }}{{ . | humanizeDuration }} {{ end }}late'
            description: 'The log of the leader has the cause. Free space, or let a group at its backlog limit catch up.'
            runbook_url: docs/operate/on-call.md#holdfasttimersoverdue

        - alert: HoldfastDelayedNearlyFull
          expr: >-
            sum by (namespace) (max by (namespace, topic) (holdfast_timers_waiting)) > 800000
            or max by (namespace) (holdfast:held_alerts{alertname="HoldfastDelayedNearlyFull"})
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'The cluster holds {{ or $value "many" }} delayed records; its limit is 1,000,000'
            description: 'At the limit, further delayed records are refused. Cancel those that you do not need.'
            runbook_url: docs/operate/on-call.md#holdfastdelayednearlyfull

        - alert: HoldfastLimitNearlyReached
          expr: >-
            max by (namespace, limit) (holdfast_limit_used) >= 0.8
            or max by (namespace, limit) (holdfast:held_alerts{alertname="HoldfastLimitNearlyReached"})
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'The cluster uses {{ with $value }}{{ . | humanizePercentage }}{{ else }}most{{ end }} of its limit of {{ $labels.limit }}'
            description: 'At the limit, the cluster refuses to add more. For the remedy, run: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfastlimitnearlyreached

        # Planned retries are no failures, and a share of fewer than 20 attempts says little.
        # The range is shorter than the wait, so failures that have ended raise no alert.
        - alert: HoldfastRetryStorm
          expr: >-
            sum by (namespace, group) (
              rate(holdfast_settle_nacks_total[3m]) - rate(holdfast_settle_postponed_total[3m])
              or rate(holdfast_settle_nacks_total[3m])
            )
            > 0.2 * clamp_min(sum by (namespace, group) (rate(holdfast_deliver_records_total[3m])), 20 / 180)
            or max by (namespace, group) (holdfast:held_alerts{alertname="HoldfastRetryStorm"})
          for: 6m
          labels: {severity: warning}
          annotations:
            summary: 'More than 20 % of the attempts in group {{ $labels.group }} fail'
            description: 'Check the handler and the services that it calls. For the errors, run: holdfast group retries {{ $labels.group }}'
            runbook_url: docs/operate/on-call.md#holdfastretrystorm

        - alert: HoldfastDeadLetters
          # The counter of a group that fails before its first scrape begins above 0, and shows no increase.
          expr: >-
            sum by (namespace, group) (increase(holdfast_dead_letters_total[5m])) > 0
            or sum by (namespace, group) (
              max_over_time(holdfast_dead_letters_total[5m]) unless max_over_time(holdfast_dead_letters_total[1h] offset 5m)
            ) > 0
          labels: {severity: warning}
          annotations:
            summary: 'Records of group {{ $labels.group }} became dead letters'
            description: '"holdfast group describe {{ $labels.group }}" names the dead-letter topic. List the dead letters with: holdfast dead-letter list DEAD_TOPIC'
            runbook_url: docs/operate/on-call.md#holdfastdeadletters

        # This alert bounds every excuse of the alerts about lag, including an allowed delay.
        - alert: HoldfastRetentionHalfUsed
          expr: >-
            max by (namespace, kind, reader, topic) (holdfast_retention_used) >= 0.5
            or max by (namespace, kind, reader, topic) (holdfast:held_alerts{alertname="HoldfastRetentionHalfUsed"})
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: 'The {{ $labels.kind }} {{ $labels.reader }} needs a record that has used {{ with $value }}{{ . | humanizePercentage }}{{ else }}half{{ end }} of the retention of {{ $labels.topic }}'
            description: 'It is not catching up, and will lose records. Remove what they wait for, or increase the retention. Run: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfastretentionhalfused

        - alert: HoldfastRecordsLostToRetention
          # The counter appears with the first loss, above 0, and then shows no increase.
          expr: >-
            sum by (namespace, group, topic) (increase(holdfast_retention_unhandled_total[15m])) > 0
            or sum by (namespace, group, topic) (
              max_over_time(holdfast_retention_unhandled_total[15m])
              unless max_over_time(holdfast_retention_unhandled_total[1h] offset 15m)
            ) > 0
          labels: {severity: critical}
          annotations:
            summary: 'Retention removed records of {{ $labels.topic }} that group {{ $labels.group }} had not handled'
            description: 'Raise the retention of the topic. Resume the group if it is paused, and otherwise add workers. Delete the group if nobody uses it.'
            runbook_url: docs/operate/on-call.md#holdfastrecordslosttoretention

        - alert: HoldfastDeadLettersWait
          # A new leader reports this gauge after a short gap, which must not restart the one-day wait.
          expr: >-
            max by (namespace, topic) (max_over_time(holdfast_dead_letters_waiting[10m])) > 0
            or max by (namespace, topic) (holdfast:held_alerts{alertname="HoldfastDeadLettersWait"})
          for: 1d
          labels: {severity: info}
          annotations:
            summary: '{{ or $value "Some" }} dead letters have waited in {{ $labels.topic }} for a day'
            description: 'Redrive or discard the dead letters.'
            runbook_url: docs/operate/on-call.md#holdfastdeadletterswait

        - alert: HoldfastStatesDiffer
          expr: max by (namespace) (holdfast_raft_states_differ) > 0
          labels: {severity: critical}
          annotations:
            summary: 'The brokers have computed different states from the same log'
            description: 'Change no release and replace no broker before you have read the advice. Run: holdfast doctor'
            runbook_url: docs/operate/on-call.md#holdfaststatesdiffer

        - alert: HoldfastDamagedRows
          expr: sum by (namespace, instance) (holdfast_storage_damage_found_total) > 0
          labels: {severity: warning}
          annotations:
            summary: 'Broker {{ $labels.instance }} has found {{ $value }} damaged rows on its disk'
            description: 'Read its log. If it cannot repair its data, start all other brokers, and give it an empty disk when it has exited.'
            runbook_url: docs/operate/on-call.md#holdfastdamagedrows

        - alert: HoldfastOpenFiles
          expr: holdfast_open_files / holdfast_open_files_limit > 0.8
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'Broker {{ $labels.instance }} uses more than 80 % of its limit of open files'
            description: 'Near the limit, the broker closes new connections. Raise the limit, or find the program that opens too many clients.'
            runbook_url: docs/operate/on-call.md#holdfastopenfiles

        # The counter appears with the first jump, above 0, and then shows no increase.
        - alert: HoldfastClockJumped
          expr: >-
            increase(holdfast_clock_jumps_total[10m]) > 0
            or (holdfast_clock_jumps_total unless max_over_time(holdfast_clock_jumps_total[1h] offset 10m)) > 0
          labels: {severity: warning}
          annotations:
            summary: 'The wall clock of broker {{ $labels.instance }} has jumped'
            description: 'Correct the clock. After a large jump ahead, retention ignores the jump only for maintenance.clock_jump_wait_ms.'
            runbook_url: docs/operate/on-call.md#holdfastclockjumped

        - alert: HoldfastLogClockAhead
          expr: holdfast_clock_ahead_seconds > 300
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: 'New records are stamped {{ $value | humanizeDuration }} ahead of the clock of broker {{ $labels.instance }}'
            description: 'Check the clocks of all brokers, then run: holdfast cluster rewind-clock'
            runbook_url: docs/operate/on-call.md#holdfastlogclockahead

        # The series begins with the first failures, which increase() does not see.
        - alert: HoldfastFilterFails
          expr: >-
            sum by (namespace, group) (
              increase(holdfast_group_skipped_total{reason="filter_error"}[15m]) > 0
              or max_over_time(holdfast_group_skipped_total{reason="filter_error"}[15m]) > 0
              unless max_over_time(holdfast_group_skipped_total{reason="filter_error"}[1h] offset 15m)
            )
          labels: {severity: warning}
          annotations:
            summary: 'The filter of group {{ $labels.group }} failed on about {{ $value | humanize }} records, which were not delivered'
            description: 'For the last error and its cure, run: holdfast group describe {{ $labels.group }}'
            runbook_url: docs/operate/on-call.md#holdfastfilterfails

        # A broker keeps an old report after its relay has moved to another broker, so the lowest age counts.
        # The series without a topic comes from the relay's own process.
        - alert: HoldfastOutboxLate
          expr: >-
            max by (namespace, table, database) (
              min by (namespace, job, table, database, topic) (holdfast_outbox_oldest_row_seconds)
            ) > 300
            or max by (namespace, table, database) (holdfast:held_alerts{alertname="HoldfastOutboxLate"})
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: 'A row of outbox {{ $labels.table }}{{ with $labels.database }} in {{ . }}{{ end }} has not been published{{ with $value }} for {{ . | humanizeDuration }}{{ end }}'
            description: 'Run holdfast doctor, and read the log of the relay.'
            runbook_url: docs/operate/on-call.md#holdfastoutboxlate

        # This is 1 while a relay reads an outbox, and then 0 for a day. The first part uses the relay's own metric, if
        # it has one. The second asks the brokers, and remembers a relay that restarted brokers have forgotten.
        - record: holdfast:outbox_is_read
          expr: >-
            max by (namespace, job, table, database) (
              holdfast_outbox_oldest_row_seconds{topic=""} >= bool 0
              or 0 * last_over_time(holdfast_outbox_oldest_row_seconds{topic=""}[1d])
            )
            or max by (namespace, table, database) (
              holdfast_outbox_unread_seconds <= bool 60
              or 0 * (min_over_time(holdfast_outbox_unread_seconds[1d]) < 60) and on (namespace) holdfast_leader == 1
            )

        # A caller of report_outbox need not name a database. Such a report may be about any table of its name,
        # so it counts for all of them. It counts as an outbox of its own only if no database is known.
        - record: holdfast:outbox_without_relay
          expr: >-
            holdfast:outbox_is_read{database!=""} == 0
            unless on (namespace, job, table) holdfast:outbox_is_read{database=""} == 1
            or holdfast:outbox_is_read{database=""} == 0
            unless on (namespace, job, table) holdfast:outbox_is_read{database!=""}

        - alert: HoldfastRelayMissing
          expr: >-
            holdfast:outbox_without_relay{job!=""} or on (namespace, table, database) holdfast:outbox_without_relay
            or max by (namespace, job, table, database) (holdfast:held_alerts{alertname="HoldfastRelayMissing"})
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: 'No relay {{ with $labels.job }}of {{ . }} {{ end }}reads outbox {{ $labels.table }}{{ with $labels.database }} in {{ . }}{{ end }}'
            description: 'Start the relay. If it runs, its log says why it cannot read the database.'
            runbook_url: docs/operate/on-call.md#holdfastrelaymissing

        - alert: HoldfastRouteWaits
          expr: >-
            max by (namespace, route) (holdfast_route_waiting) == 1
            or max by (namespace, route) (holdfast:held_alerts{alertname="HoldfastRouteWaits"})
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'Route {{ $labels.route }} is blocked and copies no records'
            description: 'Remove the cause before retention removes records that are not copied yet. Run: holdfast route describe {{ $labels.route }}'
            runbook_url: docs/operate/on-call.md#holdfastroutewaits

        # The counts are replicated, and each leader shows them under its own instance.
        - alert: HoldfastRouteErrors
          expr: >-
            max by (namespace, route) (holdfast_route_errors_total) > 0
            unless max by (namespace, route) (holdfast_route_errors_total)
            == max by (namespace, route) (max_over_time(holdfast_route_errors_total[5m] offset 10m))
            or max by (namespace, route) (holdfast:held_alerts{alertname="HoldfastRouteErrors"})
          labels: {severity: warning}
          annotations:
            summary: 'Route {{ $labels.route }} could not copy some records'
            description: 'Fix the route or the publisher. For the last error, run: holdfast route describe {{ $labels.route }}'
            runbook_url: docs/operate/on-call.md#holdfastrouteerrors

        - alert: HoldfastRouteMissed
          expr: >-
            max by (namespace, route) (holdfast_route_missed_total) > 0
            unless max by (namespace, route) (holdfast_route_missed_total)
            == max by (namespace, route) (max_over_time(holdfast_route_missed_total[5m] offset 10m))
            or max by (namespace, route) (holdfast:held_alerts{alertname="HoldfastRouteMissed"})
          labels: {severity: critical}
          annotations:
            summary: 'Retention removed records before route {{ $labels.route }} read them'
            description: 'Publish those records again, and increase the retention of the source topics.'
            runbook_url: docs/operate/on-call.md#holdfastroutemissed

        - alert: HoldfastReplayWaits
          expr: >-
            max by (namespace, replay, group) (holdfast_named_replay_waiting) == 1
            unless on (namespace, group) holdfast_group_paused_seconds
            or max by (namespace, replay, group) (holdfast:held_alerts{alertname="HoldfastReplayWaits"})
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'No worker of group {{ $labels.group }} accepts replay {{ $labels.replay }}'
            description: 'Start a worker whose handler has on_replay=, call Receive with takes_replays, or cancel the replay.'
            runbook_url: docs/operate/on-call.md#holdfastreplaywaits

        # The alert ends when the replay is cancelled.
        - alert: HoldfastReplayMissed
          expr: >-
            max by (namespace, replay, group) (holdfast_named_replay_missed) > 0
            or max by (namespace, replay, group) (holdfast:held_alerts{alertname="HoldfastReplayMissed"})
          labels: {severity: warning}
          annotations:
            summary: 'Retention removed records before replay {{ $labels.replay }} delivered them'
            description: 'A backup may still have the records. Cancel the replay to end this alert.'
            runbook_url: docs/operate/on-call.md#holdfastreplaymissed
