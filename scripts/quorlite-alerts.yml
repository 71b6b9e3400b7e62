# Prometheus alert rules for Quorlite. See `quorlite help monitoring`.
#
# Scrape every node, and use one job for each cluster. Each node reports the findings of the whole
# cluster, so the rules on findings merge the instances into one alert.
# An upgrade replaces this file. To change a threshold, edit a copy.
groups:
  - name: quorlite
    rules:
      # The second term covers a job with another name, for a day after the last good scrape.
      - alert: QuorliteNodeNotScraped
        expr: >-
          up == 0 and on (job, instance)
          (up{job=~".*quorlite.*"} or last_over_time(quorlite_up_seconds[1d]))
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            Prometheus cannot scrape {{ $labels.instance }}. Check that the node runs and that the
            scrape's user has the permission status. On that machine, run: quorlite ready

      - alert: QuorliteNoLeader
        expr: quorlite_raft_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} has no leader, so writes through it fail. To see which voters
            are missing, run on that machine: quorlite doctor

      - alert: QuorliteMemberDown
        expr: >-
          max without (instance) (quorlite_member_problems{kind=~"unreachable|replica-away"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            Node {{ $labels.member }} is unreachable from a member. Start or reconnect it. For the
            error, run on another node: quorlite doctor

      # Only the leader takes backups. The gauge of a follower dates from the time when it led.
      # The threshold of 26 hours suits daily backups and targets with an archive.
      - alert: QuorliteBackupStale
        expr: >-
          quorlite_backup_target_verified_age_seconds > 93600
          unless on (job, instance) quorlite_raft_is_leader == 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: >-
            The newest verified backup at target {{ $labels.target }} is
            {{ $value | humanizeDuration }} old. To take one or see why that fails, run:
            quorlite backups now

      # Without a verified backup there is no age, so the rule above cannot fire.
      - alert: QuorliteNoUsableBackup
        expr: >-
          max without (instance) (quorlite_findings{level="problem",
          kind=~"no-backups|no-backup-yet|backups-stopped|not-restorable|backup-in-doubt"}) > 0
        for: 30m
        labels:
          severity: critical
        annotations:
          summary: >-
            A restore would not return the current database ({{ $labels.kind }}). For the cause and
            the fix, run: quorlite doctor

      # The node compares the lag with each target's own interval, so no threshold is needed here.
      - alert: QuorliteArchiveLagging
        expr: max without (instance) (quorlite_findings{level="problem", kind="log-not-stored"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            The archive is missing recent writes. To upload them or see why that fails, run:
            quorlite backups sync

      - alert: QuorliteDiskSpaceLow
        expr: max without (instance) (quorlite_member_problems{kind="disk-fills-up"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            Node {{ $labels.member }} is low on disk space. To see how much it needs and how to free
            some, run: quorlite doctor

      - alert: QuorliteDiskFull
        expr: quorlite_disk_short == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} rejects writes because its disk is full. To see how to free
            space, run: quorlite doctor

      - alert: QuorliteLostWrites
        expr: quorlite_lost_writes == 1
        labels:
          severity: critical
        annotations:
          summary: >-
            The cluster has lost acknowledged writes, which {{ $labels.instance }} keeps in a file.
            For the commands that recover them, run: quorlite doctor

      - alert: QuorliteProblems
        expr: max without (instance) (quorlite_problems) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            There are unresolved problems ({{ $value }}). For each one and its fix, run:
            quorlite doctor
