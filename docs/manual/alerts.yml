# Alert rules for Prometheus. Scrape the `--http` port of every server and mount, and list this file under `rule_files`.
# Only the leader exports `mooseng_cluster_*`. If one Prometheus watches several clusters, copy the first rule for each,
# with a label that selects the cluster.
groups:
  - name: mooseng
    rules:
      - alert: MooseNGNoLeader
        expr: absent(mooseng_cluster_voters)
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "No metadata leader answers. Run `mooseng status`."}
      - alert: MooseNGGroupWithoutLeader
        expr: max by (group) (mooseng_group_is_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "Metadata group {{ $labels.group }} has no leader. Run `mooseng cluster group ls`."}
      - alert: MooseNGDataUnreadable
        expr: mooseng_cluster_slices_unavailable + mooseng_cluster_slices_lost > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} slices cannot be read. Run `mooseng file find --unreadable`."}
      - alert: MooseNGDataAtRisk
        expr: mooseng_cluster_slices_at_risk > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} slices survive no further loss. Run `mooseng file find --at-risk`."}
      - alert: MooseNGDataInOneFailureDomain
        expr: mooseng_cluster_classes_at_risk > 0
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "The loss of one {{ $labels.domain }} makes data unreadable. Run `mooseng file find --at-risk`."}
      - alert: MooseNGDataUnderReplicated
        expr: mooseng_cluster_slices_under_replicated > 0
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} slices are still missing parts. Run `mooseng status`."}
      - alert: MooseNGDataNotCounted
        expr: mooseng_cluster_slices_counted == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The leader has no current count of the slices. Run `mooseng status`."}
      - alert: MooseNGVoterSilent
        expr: mooseng_cluster_voters_silent > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} metadata servers are silent. Run `mooseng status`."}
      - alert: MooseNGChunkServerDown
        expr: mooseng_cluster_chunk_servers - mooseng_cluster_chunk_servers_alive > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} chunk servers are silent or lost. Run `mooseng status`."}
      - alert: MooseNGMetadataDiskFull
        expr: mooseng_group_disk_full == 1
        labels: {severity: warning}
        annotations: {summary: "The metadata on {{ $labels.instance }} cannot grow. Add space, or remove files."}
      - alert: MooseNGMetadataMemoryShort
        expr: mooseng_meta_memory_used_bytes / mooseng_meta_memory_budget_bytes >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The metadata on {{ $labels.instance }} take over 80 % of their budget. Run `mooseng status`."}
      - alert: MooseNGMetadataMemoryFull
        expr: mooseng_meta_memory_used_bytes / mooseng_meta_memory_budget_bytes >= 0.95
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has no memory for new files. Run `mooseng status`."}
      - alert: MooseNGChunkDiskNearlyFull
        expr: mooseng_chunk_disk_free_bytes / mooseng_chunk_disk_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Less than 10 % of the disk of {{ $labels.instance }} is free."}
      - alert: MooseNGChunkDiskRefusesWrites
        expr: mooseng_chunk_disk_refuses_writes == 1
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "The disk of {{ $labels.instance }} is read-only or out of inodes."}
      - alert: MooseNGDiskNotServing
        expr: mooseng_cluster_disks_hung + mooseng_cluster_disks_failed > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} disks hang or have failed. Run `mooseng status`."}
      - alert: MooseNGDrainBlocked
        expr: mooseng_cluster_drain_parts_blocked > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} parts cannot leave draining servers. Run `mooseng status`."}
      - alert: MooseNGRotationStuck
        expr: mooseng_cluster_ca_rotation_stuck == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The rotation of the CA is stuck. Run `mooseng status`."}
      - alert: MooseNGTrashPurgedEarly
        expr: max_over_time(mooseng_cluster_trash_purged_early[1h]) == 1
        labels: {severity: warning}
        annotations: {summary: "Removed files have left the trash before their expiry. Add disk space or metadata memory."}
      - alert: MooseNGKeysLocked
        expr: mooseng_meta_keys_locked > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} cannot open the keys of file data. Give it the current master.key."}
      - alert: MooseNGPoolShortOfDisks
        expr: mooseng_cluster_stages_short_of_disks > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "A pool is full, or has too few disks for a class. Run `mooseng status`."}
      - alert: MooseNGBucketUnreadable
        expr: mooseng_cluster_buckets_trouble == 2
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "Data in a bucket cannot be read. Run `mooseng status`."}
      - alert: MooseNGBucketFailing
        expr: mooseng_cluster_buckets_trouble == 1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "A chunk server cannot use a bucket. Run `mooseng status`."}
      - alert: MooseNGRewritesStalled
        expr: mooseng_cluster_rewrites_stalled_seconds >= 3600
        labels: {severity: warning}
        annotations: {summary: "Data do not reach their stage, codec or key. Run `mooseng class ls`."}
      - alert: MooseNGScheduleMissed
        expr: mooseng_cluster_schedules_missed > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} schedules have missed a snapshot. Run `mooseng snapshot schedule`."}
      - alert: MooseNGSweepBehind
        expr: mooseng_cluster_sweep_lag_seconds >= 60
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Data that no snapshot needs have kept their space for {{ $value }} s. Run `mooseng status`."}
      - alert: MooseNGMetaloggerSilent
        expr: mooseng_cluster_metalogger_silent > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} metaloggers are silent, and archive nothing. Run `mooseng status`."}
      - alert: MooseNGMetaloggerBehind
        expr: mooseng_cluster_metalogger_behind > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "The archives of {{ $value }} metaloggers are over 5 s behind. Run `mooseng status`."}
      - alert: MooseNGFeedBehind
        expr: mooseng_cluster_metalogger_feed_behind > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The events of {{ $value }} metaloggers are over a minute late. Run `mooseng status`."}
      - alert: MooseNGArchiveGap
        expr: max_over_time(mooseng_cluster_metalogger_gap[1h]) > 0
        labels: {severity: warning}
        annotations: {summary: "A metalogger has missed changes, so programs that follow it must scan their trees. Run `mooseng status`."}
      - alert: MooseNGReplayStopped
        expr: mooseng_cluster_metalogger_replay_stopped > 0
        labels: {severity: warning}
        annotations: {summary: "The replay of a metalogger has stopped, or has found a different hash. Run `mooseng status`."}
      - alert: MooseNGMetaloggerDiskFull
        expr: mooseng_cluster_metalogger_disk_full > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "The disk of a metalogger is full. Run `mooseng status`."}
      - alert: MooseNGMetaloggerFailing
        expr: mooseng_cluster_metalogger_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A task of a metalogger keeps failing. Run `mooseng status`."}
      - alert: MooseNGHookBehind
        expr: mooseng_cluster_hook_behind > 0
        labels: {severity: warning}
        annotations: {summary: "A hook is over 10 minutes behind. Run `mooseng status`."}
      - alert: MooseNGNoRecentRestorePoint
        expr: mooseng_cluster_point_overdue > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "No metalogger can take the next restore point. Run `mooseng status`."}
      - alert: MooseNGMountLostChanges
        expr: increase(mooseng_mount_lost_changes_total[1h]) > 0
        labels: {severity: critical}
        annotations: {summary: "The mount on {{ $labels.instance }} has lost changes, or saved files in lost+found. Its log names the paths."}
      - alert: MooseNGMountDisconnected
        expr: mooseng_mount_metadata_up == 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "The mount on {{ $labels.instance }} does not reach the metadata servers."}
      - alert: MooseNGRegionSilent
        expr: mooseng_cluster_regions_silent > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "No gateway hears {{ $value }} other regions. Run `mooseng status`."}
      - alert: MooseNGRegionBehind
        expr: mooseng_cluster_region_lag_max_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A region is {{ $value }} s behind. Run `mooseng volume ls`."}
      - alert: MooseNGRegionClockWrong
        expr: mooseng_cluster_region_clock_error_max_seconds >= 1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The clocks of two regions differ. Run `mooseng region ls`."}
      - alert: MooseNGVolumeStopped
        expr: mooseng_cluster_volumes_stopped > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} volumes need a resync. Run `mooseng status`."}
      - alert: MooseNGBacklogGrowing
        expr: mooseng_cluster_backlog_max_percent >= 50
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "The backlog of a volume is {{ $value }} % full. Run `mooseng status`."}
      - alert: MooseNGBacklogFull
        expr: mooseng_cluster_backlog_max_percent >= 100
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The backlog of a volume is full. Run `mooseng status`."}
      - alert: MooseNGConflicts
        expr: mooseng_cluster_conflicts > 0
        for: 1h
        labels: {severity: info}
        annotations: {summary: "{{ $value }} conflicts await a decision. Run `mooseng volume conflict ls`."}
