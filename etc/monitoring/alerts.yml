# Alert rules for Prometheus. Scrape each cluster as one job whose name begins with "tiebeam".
# What to do is in the manual's page on troubleshooting.
groups:
  - name: tiebeam
    rules:
      - alert: TiebeamNoMaster
        expr: sum by (job) (tiebeam_is_master) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has no master, and takes no job.
      - alert: TiebeamNodeDown
        expr: up{job=~"tiebeam.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot reach the node.
      - alert: TiebeamDamaged
        expr: tiebeam_damaged == 1
        labels: {severity: critical}
        annotations:
          summary: The node has damaged files. Run tiebeamd check there.
      - alert: TiebeamMemberOffline
        expr: >-
          tiebeam_members_online < tiebeam_members
          and on (job, instance) tiebeam_is_master == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The master does not hear every member. Run tiebeam status.
      - alert: TiebeamProblems
        expr: tiebeam_problems > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The node reports problems. Run tiebeam status.
      - alert: TiebeamJobIndeterminate
        expr: max by (job) (increase(tiebeam_jobs_total{outcome="indeterminate"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Nobody knows how a job ended. Run tiebeam history --outcome indeterminate.
      - alert: TiebeamLocksInDoubt
        expr: max by (job) (tiebeam_locks_in_doubt) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Indeterminate jobs hold locks. Run tiebeam exec lock_list.
      - alert: TiebeamManyReplans
        expr: >-
          rate(tiebeam_replans_total[10m]) > 0.1
          and rate(tiebeam_replans_total[10m])
          >= sum without (outcome) (rate(tiebeam_jobs_total[10m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Clients change the same paths at the same time.
      - alert: TiebeamManyLiveJobs
        expr: max by (job) (tiebeam_live_jobs) > 100000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Half of the room for live jobs is used.
      - alert: TiebeamQueueGrows
        expr: max by (job) (delta(tiebeam_waiting_jobs[15m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: More and more jobs wait for locks. Run tiebeam exec lock_list.
      - alert: TiebeamManyWaitingCalls
        expr: tiebeam_waiting_calls > 4500
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node refuses waiting calls from 5,000 on.
      - alert: TiebeamRequestIdsDropped
        expr: max by (job) (delta(tiebeam_request_ids_dropped_early[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Request ids are forgotten early, so a late retry may run a job again.
      - alert: TiebeamHandEdit
        expr: increase(tiebeam_hand_edits_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Somebody edited the published configuration. The edit has no effect.
      - alert: TiebeamPublishingLags
        expr: tiebeam_published_revision < tiebeam_config_revision offset 1m
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: config/cluster.yaml is more than a minute behind.
      - alert: TiebeamClockSuspect
        expr: tiebeam_clock_suspect == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of the node is off by more than a minute.
      - alert: TiebeamNodeCertificateEnds
        expr: tiebeam_certificate_node_end_seconds - time() < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of the node ends within 30 days.
      - alert: TiebeamClientsCertificateEnds
        expr: tiebeam_certificate_clients_end_seconds - time() < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate that clients see ends within 30 days.
      - alert: TiebeamAuthorityCertificateEnds
        expr: tiebeam_certificate_authority_end_seconds - time() < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The CA of the cluster ends within 30 days.
      - alert: TiebeamClusterBackupOld
        expr: time() - max by (job) (last_over_time(tiebeam_cluster_backup_end_seconds[14d]) != 0) > 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The last backup of the cluster is over two days old. Run tiebeamd backup by hand to see why.
      - alert: TiebeamStrangerConnects
        expr: increase(tiebeam_peer_refused_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A node that is no member keeps connecting. Stop the removed node.
      - alert: TiebeamPeerDatesWrong
        expr: increase(tiebeam_peer_dates_wrong_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The certificate of a member is outside its time. Check the clocks.
      - alert: TiebeamPeerConnectionsBreak
        expr: increase(tiebeam_peer_streams_total[5m]) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: Connections between members keep breaking.
      - alert: TiebeamPeersSilent
        expr: increase(tiebeam_peer_frames_received_total[5m]) == 0 and tiebeam_members > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The node hears no other member.
      - alert: TiebeamFramesDropped
        expr: >-
          increase(tiebeam_peer_frames_dropped_total[5m]) > 0
          and tiebeam_members_online == tiebeam_members
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Messages are dropped although every member is online.
      - alert: TiebeamLogStalls
        expr: tiebeam_log_stalls == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk under the log does not answer.
      - alert: TiebeamLogHeldBack
        expr: delta(tiebeam_log_held_back_entries[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The log cannot be shortened, because the histories of voters lag.
      - alert: TiebeamSnapshotsFail
        expr: increase(tiebeam_snapshots_failed_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The node cannot write a snapshot.
      - alert: TiebeamDiskNearlyFull
        expr: >-
          tiebeam_disk_free_bytes < 2 * 2^30
          or tiebeam_disk_free_bytes / tiebeam_disk_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Changes are refused below 1 GiB of free space.
      - alert: TiebeamReserveReleased
        expr: >-
          tiebeam_disk_reserve_bytes == 0
          and max_over_time(tiebeam_disk_reserve_bytes[1d]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk is full, and the node has given its reserve back.
      - alert: TiebeamHistoryNearlyFull
        expr: >-
          tiebeam_history_bytes > 0.8 * tiebeam_history_bytes_max
          and tiebeam_history_floor <= 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The oldest records will be deleted soon. Copy them, or raise the limit.
      - alert: TiebeamHistoryLags
        expr: tiebeam_history_lag_records > 1000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Records wait for the disk.
      - alert: TiebeamHistoryIndexOutOfUse
        expr: tiebeam_history_index_out_of_use == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The newest jobs are not found on the node. Make room.
      - alert: TiebeamHistoryGapStays
        expr: tiebeam_history_gap_records > 0 and delta(tiebeam_history_gap_records[10m]) >= 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The node lacks records, and gets none.
      - alert: TiebeamHistoryNotWhole
        expr: tiebeam_history_whole_from > clamp_min(tiebeam_history_floor, 1)
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: The node has lacked old records for two hours.
      - alert: TiebeamOutputsShortOfCopies
        expr: tiebeam_blobs_short > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Large outputs have fewer than three copies.
      - alert: TiebeamDatabaseDown
        expr: >-
          max by (job, database) (tiebeam_database_writable) == 0
          and max by (job, database) (tiebeam_database_wanted) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The database takes no writes. Run tiebeam databases.
      - alert: TiebeamDatabaseUnprotected
        expr: >-
          max by (job, database) (tiebeam_database_failover_ready) == 0
          and max by (job, database) (tiebeam_database_failover_wanted) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The database would not survive its primary. Run tiebeam databases.
      - alert: TiebeamDatabaseFailover
        expr: >-
          max by (job, database) (tiebeam_database_timeline)
          > max by (job, database) (max_over_time(tiebeam_database_timeline[1h] offset 15m))
        labels: {severity: warning}
        annotations:
          summary: The database has elected a primary. Run tiebeam what-happened with its name.
      - alert: TiebeamDatabaseArchiveFailing
        expr: max by (job, database) (tiebeam_database_archive_failing) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: New commits cannot be restored from the backups. Run tiebeam databases.
      - alert: TiebeamDatabaseBackupOld
        expr: time() - max by (job, database) (tiebeam_database_backup_end_seconds) > 8 * 86400
        labels: {severity: warning}
        annotations:
          summary: The newest backup is over 8 days old. Run tiebeam exec schedule_list.
      - alert: TiebeamDatabaseDiskLow
        expr: >-
          tiebeam_database_free_bytes / tiebeam_database_disk_bytes < 0.1
          or tiebeam_database_free_bytes < 512 * 2^20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A primary is read-only below 256 MiB of free space.
      - alert: TiebeamDeviceDown
        expr: max by (job, device) (tiebeam_device_down) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.device }} is off or does not answer. Run tiebeam devices."
      - alert: TiebeamFirmwareFailed
        expr: max by (job, device) (tiebeam_firmware_failed) == 1
        labels: {severity: warning}
        annotations:
          summary: "The update of {{ $labels.device }} failed. Run tiebeam what-happened with its name."
      - alert: TiebeamFirmwareUpdateFailed
        expr: >-
          max by (job) (increase(tiebeam_firmware_updates_failed_total[1h])) > 0
          unless on (job) max_over_time(tiebeam_firmware_failed[1h])
        labels: {severity: warning}
        annotations:
          summary: An update failed before it wrote. Run tiebeam history --name firmware_update.
      - alert: TiebeamSignOnFailing
        expr: max by (job, source) (tiebeam_sign_on_failing) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Sign-on by {{ $labels.source }} has a problem. Run tiebeam status."
      - alert: TiebeamServersGone
        expr: max by (job) (tiebeam_templates_mostly_gone) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Most servers of a template no longer report. Run tiebeam template servers, and check their token."
      - alert: TiebeamAlertRefused
        expr: sum by (job) (increase(tiebeam_alerts_total{state="refused"}[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: An alert could not start its job. The node's log has the cause, such as a storm or a spent permit.
      - alert: TiebeamFeedStuck
        expr: max by (job, feed) (tiebeam_feed_stuck) == 1
        labels: {severity: warning}
        annotations:
          summary: "The feed {{ $labels.feed }} sends nothing. Run tiebeam exec feed_list."
      - alert: TiebeamFeedFailing
        expr: max by (job, feed) (tiebeam_feed_failing unless tiebeam_feed_stuck == 1) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The feed {{ $labels.feed }} cannot reach its receiver. Run tiebeam exec feed_list."
