# Alert rules for one Holdfast cluster, scraped as the job "holdfast". Adjust the thresholds to your load.
# Each alert has a finding of `holdfast doctor`, and a row in docs/operate/on-call.md.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastBrokerDown
        expr: up{job="holdfast"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Broker {{ $labels.instance }} does not answer'
          description: 'The cluster keeps working while a majority of its brokers is up. Restart this broker.'

      - alert: HoldfastNoLeader
        expr: max(holdfast_leader) < 1 or absent(holdfast_leader)
        # Wait for two scrapes, because a single scrape can fall into a start or an election.
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'The cluster has no leader, so no records are published or delivered'
          description: 'Start a majority of the brokers, and check the network between them.'

      - alert: HoldfastBrokerCutOff
        expr: holdfast_has_leader == 0 and on () max(holdfast_leader) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Broker {{ $labels.instance }} cannot reach the leader'

      - alert: HoldfastLeaderChanges
        expr: max(increase(holdfast_leader_changes_total[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: 'The leader has changed {{ $value | printf "%.0f" }} times in 10 minutes'
          description: 'Look for slow disks, busy processors and lost packets.'

      - alert: HoldfastFollowerBehind
        expr: max by (peer) (holdfast_follower_lag) > 10000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Broker {{ $labels.peer }} is {{ $value | printf "%.0f" }} log entries behind the leader'
          description: 'The broker is down, is catching up, or has a slow disk or network.'

      - alert: HoldfastStandbyBehind
        expr: max by (peer) (holdfast_standby_lag_seconds) > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Standby {{ $labels.peer }} is {{ $value | humanizeDuration }} behind the leader'
          description: 'A loss of the active site would lose the records of that time. Check the standby and the network between the sites.'

      # The range is shorter than the wait, so a single failed request raises no alert.
      - alert: HoldfastArchiveFails
        expr: >-
          max by (instance) (holdfast_archive_failing == 1
          or increase(holdfast_archive_requests_total{outcome="failed"}[4m]) > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Broker {{ $labels.instance }} cannot use the archive'
          description: 'Old records stay on the disks, or their readers wait. For the cause, run: holdfast archive status'

      - alert: HoldfastArchiveDamaged
        expr: max(holdfast_archive_damaged_objects) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Objects of the archive are missing or damaged'
          description: 'Their records cannot be read, and backups and erases may fail. Run: holdfast archive verify'

      - alert: HoldfastArchiveBehind
        expr: max by (topic) (holdfast_archive_lag_seconds) > 7200
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Records of {{ $labels.topic }} have waited {{ $value | humanizeDuration }} for the archive'

      # The range bridges a change of leader. An erase may wait five minutes for an interrupted upload.
      - alert: HoldfastEraseStuck
        expr: max(max_over_time(holdfast_erase_waiting[3m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'An erase cannot finish'
          description: 'The records or their bytes remain. For the cause, run: holdfast doctor'

      - alert: HoldfastStorageFull
        expr: holdfast_storage_writable == 0
        labels: {severity: critical}
        annotations:
          summary: 'Publishes are refused because the storage is full'
          description: 'Raise quota_bytes, free disk space, set a retention or delete topics.'

      - alert: HoldfastStorageNearlyFull
        expr: >-
          (holdfast_storage_disk_free_bytes < 5e9
          and holdfast_storage_disk_free_bytes < holdfast_storage_quota_bytes - holdfast_storage_used_bytes)
          or holdfast_storage_used_bytes / holdfast_storage_quota_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Broker {{ $labels.instance }} is running out of storage'

      - alert: HoldfastPublishRefused
        expr: sum by (reason) (rate(holdfast_rejections_total{call="publish"}[5m])) > 0.1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Publishes are refused: {{ $labels.reason }}'

      - alert: HoldfastPublishSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(holdfast_publish_duration_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The slowest 1 % of publishes take longer than {{ $value | humanizeDuration }}'

      - alert: HoldfastBacklogFull
        expr: holdfast_topic_backlog_used >= 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Publishes to {{ $labels.topic }} are refused because group {{ $labels.group }} is too far behind'
          description: 'The group has reached its backlog limit. Fix or add workers, or raise the limit.'

      - alert: HoldfastGroupStandsStill
        expr: >-
          sum by (group) (holdfast_group_lag) > 0
          and on (group) max by (group) (holdfast_group_lag_seconds) > 60
          unless on (group) sum by (group) (rate(holdfast_settle_acks_total[2m])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Group {{ $labels.group }} has {{ $value }} unsettled records and makes no progress'

      - alert: HoldfastGroupLate
        expr: max by (group, topic) (holdfast_group_lag_seconds) > 300
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in topic {{ $labels.topic }}'

      # A group that is polled with Receive has no members between the calls.
      - alert: HoldfastGroupWithoutMembers
        expr: >-
          sum by (group) (holdfast_group_lag) > 0
          and on (group) max by (group) (holdfast_group_members) == 0
          unless on (group) sum by (group) (rate(holdfast_settle_acks_total[10m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Group {{ $labels.group }} has {{ $value }} unsettled records and no members'

      - alert: HoldfastTimersOverdue
        expr: max by (topic) (holdfast_timers_overdue_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Delayed or scheduled records of topic {{ $labels.topic }} are {{ $value | humanizeDuration }} late'

      - alert: HoldfastDelayedNearlyFull
        expr: sum(max by (topic) (holdfast_timers_waiting)) > 800000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The cluster holds {{ $value }} delayed records; its limit is 1,000,000'

      - alert: HoldfastLimitNearlyReached
        expr: max by (limit) (holdfast_limit_used) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The cluster uses {{ $value | humanizePercentage }} of its limit of {{ $labels.limit }}'

      - alert: HoldfastRetryStorm
        expr: >-
          sum by (group) (rate(holdfast_settle_nacks_total[5m]))
          > 0.2 * sum by (group) (rate(holdfast_deliver_records_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'More than 20 % of the attempts in group {{ $labels.group }} fail'

      - alert: HoldfastDeadLetters
        # The counter of a group that fails before its first scrape begins above 0, and shows no increase.
        expr: >-
          sum by (group) (increase(holdfast_dead_letters_total[5m])) > 0
          or sum by (group) (
            holdfast_dead_letters_total unless max_over_time(holdfast_dead_letters_total[1h] offset 5m)
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Records of group {{ $labels.group }} became dead letters'
          description: '"holdfast group describe {{ $labels.group }}" names the dead-letter topic. List the dead letters with: holdfast dead-letter list DEAD_TOPIC'

      - alert: HoldfastRecordsLostToRetention
        # The counter appears with the first loss, above 0, and then shows no increase.
        expr: >-
          sum by (group, topic) (increase(holdfast_retention_unhandled_total[15m])) > 0
          or sum by (group, topic) (
            holdfast_retention_unhandled_total unless max_over_time(holdfast_retention_unhandled_total[1h] offset 15m)
          ) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Retention removed records of {{ $labels.topic }} that group {{ $labels.group }} had not handled'
          description: 'Raise the retention of the topic or add workers. Delete the group if nobody uses it.'

      - alert: HoldfastDeadLettersWait
        # A new leader reports this gauge after a short gap, which must not restart the one-day wait.
        expr: max by (topic) (max_over_time(holdfast_dead_letters_waiting[10m])) > 0
        for: 1d
        labels: {severity: info}
        annotations:
          summary: '{{ $value }} dead letters have waited in {{ $labels.topic }} for a day'
          description: 'Redrive or discard the dead letters.'

      - alert: HoldfastDamagedRows
        expr: sum by (instance) (holdfast_storage_damage_found_total) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Broker {{ $labels.instance }} has found {{ $value }} damaged rows on its disk'
          description: 'Read its log. If it cannot repair its data, start all other brokers, and give it an empty disk when it has exited.'

      - alert: HoldfastOpenFiles
        expr: holdfast_open_files / holdfast_open_files_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Broker {{ $labels.instance }} uses more than 80 % of its limit of open files'

      - alert: HoldfastClockJumped
        expr: increase(holdfast_clock_jumps_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'The wall clock of broker {{ $labels.instance }} has jumped'
          description: 'Correct the clock. After a large jump ahead, retention ignores the jump only for maintenance.clock_jump_wait_ms.'

      - alert: HoldfastLogClockAhead
        expr: holdfast_clock_ahead_seconds > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'New records are stamped {{ $value | humanizeDuration }} ahead of the clock of broker {{ $labels.instance }}'
          description: 'Check the clocks of all brokers, then run: holdfast cluster rewind-clock'

      # The series begins with the first failures, which increase() does not see.
      - alert: HoldfastFilterFails
        expr: >-
          sum by (group) (
          increase(holdfast_group_skipped_total{reason="filter_error"}[15m]) > 0
          or (holdfast_group_skipped_total{reason="filter_error"} > 0
          unless holdfast_group_skipped_total{reason="filter_error"} offset 15m))
        labels: {severity: warning}
        annotations:
          summary: 'The filter of group {{ $labels.group }} failed on about {{ $value | humanize }} records, which were not delivered'
          description: 'For the last error and its cure, run: holdfast group describe {{ $labels.group }}'

      # A broker keeps an old report after its relay has moved to another broker, so the lowest age counts.
      # The series without a topic comes from the relay's own process.
      - alert: HoldfastOutboxLate
        expr: max by (table) (min without (instance) (holdfast_outbox_oldest_row_seconds)) > 300
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'A row of outbox {{ $labels.table }} has not been published for {{ $value | humanizeDuration }}'
          description: 'Run holdfast doctor, and read the log of the relay.'

      # This rule needs the metrics of the relay's own process. The alert ends after a day.
      - alert: HoldfastRelayMissing
        expr: >-
          count by (job, table) (last_over_time(holdfast_outbox_oldest_row_seconds{topic=""}[1d]))
          unless count by (job, table) (holdfast_outbox_oldest_row_seconds{topic=""})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'No relay of {{ $labels.job }} reads outbox {{ $labels.table }}'
          description: 'Start the relay. If it runs, its log says why it cannot read the database.'

      - alert: HoldfastRouteWaits
        expr: max by (route) (holdfast_route_waiting) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Route {{ $labels.route }} is blocked and copies no records'

      # The counts are replicated, and each leader shows them under its own instance.
      - alert: HoldfastRouteErrors
        expr: >-
          max by (route) (holdfast_route_errors_total) > 0
          unless max by (route) (holdfast_route_errors_total)
          == max by (route) (max_over_time(holdfast_route_errors_total[5m] offset 10m))
        labels: {severity: warning}
        annotations:
          summary: 'Route {{ $labels.route }} could not copy some records'

      - alert: HoldfastRouteMissed
        expr: >-
          max by (route) (holdfast_route_missed_total) > 0
          unless max by (route) (holdfast_route_missed_total)
          == max by (route) (max_over_time(holdfast_route_missed_total[5m] offset 10m))
        labels: {severity: critical}
        annotations:
          summary: 'Retention removed records before route {{ $labels.route }} read them'

      - alert: HoldfastReplayWaits
        expr: max by (replay, group) (holdfast_named_replay_waiting) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'No worker of group {{ $labels.group }} accepts replay {{ $labels.replay }}'

      # The alert ends when the replay is cancelled.
      - alert: HoldfastReplayMissed
        expr: max by (replay, group) (holdfast_named_replay_missed) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Retention removed records before replay {{ $labels.replay }} delivered them'
