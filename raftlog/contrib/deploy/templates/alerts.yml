# {{ written_by }}
groups:
  - name: {{ name }}-raftlog
    rules:
{% verbatim %}
      - alert: RaftlogNotScraped
        expr: absent(raftlog_has_leader)
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "No raftlog node can be scraped. All are down, or METRICS_TOKEN is wrong."}
      - alert: RaftlogNoLeader
        expr: max by (job) (raftlog_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "The cluster has no leader, so queries fail. Run `raft status`."}
      - alert: RaftlogCannotCommit
        expr: raftlog_commit_failure == 1
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} cannot commit on the primary, {{ $labels.primary }} ({{ $labels.cause }}). Run `raft status`."}
      - alert: RaftlogPrimaryAbandoned
        expr: max by (job, peer) (raftlog_condition{condition="cannot_be_primary"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The primary has moved away from {{ $labels.peer }}, because commits on its server fail. Run `raft status`."}
      - alert: RaftlogVoterDown
        expr: max by (job) (raftlog_voters_up) < max by (job) (raftlog_voters)
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "Only {{ $value }} voters are up. Run `raft status`."}
      - alert: RaftlogNodeUnhealthy
        expr: raftlog_healthy == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} reports a problem. Run `raft status`."}
      - alert: RaftlogNodeBehind
        expr: raftlog_apply_backlog > 1000
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has {{ $value }} entries to apply. Run `raft threads` there."}
      - alert: RaftlogTemporaryLearnersBehind
        expr: max by (job) (raftlog_temporary_learners{state="catching_up"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} temporary learners have not caught up. Run `raft members`."}
      - alert: RaftlogJobOverdue
        expr: raftlog_overdue_jobs > 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "A background job on {{ $labels.instance }}, such as archiving, is stuck. Run `raft status`."}
      - alert: RaftlogScheduledCallsFailed
        expr: max by (job) (raftlog_failed_scheduled_calls) > 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} scheduled calls have failed, and will not be retried. Run `raft scheduled`."}
      - alert: RaftlogScheduledCallsOverdue
        expr: max by (job) (raftlog_overdue_scheduled_calls) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} scheduled calls are late. Run `raft scheduled` and `raft activity`."}
      - alert: RaftlogLongCallQueue
        expr: max by (job) (avg_over_time(raftlog_call_queue_wait_seconds[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Calls of commands wait {{ $value | humanizeDuration }} for the worker. Run `raft activity`."}
      - alert: RaftlogFrequentElections
        expr: max by (job) (increase(raftlog_leader_changes_total[15m])) > 6
        labels: {severity: warning}
        annotations: {summary: "The leader changes often. Check the network, the disks and the load of the hosts."}
      - alert: RaftlogDiskNearlyFull
        expr: raftlog_disk_free_bytes < 2e9
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has only {{ $value | humanize }}B of free disk space."}
      - alert: RaftlogStillDrained
        expr: raftlog_drained == 1
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has been drained for an hour. Run `raft drain --undo` there."}
      - alert: RaftlogCertificateExpires
        expr: raftlog_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days."}
{% endverbatim %}
      - alert: RaftlogBackupTooOld
        expr: time() - max by (job) (raftlog_last_backup_timestamp_seconds) > {{ max_backup_age }}
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A backup is overdue. Run `raft backup --list`, and read the leader's log."}
