# {{ written_by }}
# The rules watch the scrape job "{{ name }}", so that one Prometheus can watch several sites.
groups:
  - name: {{ name }}-raftlog
    rules:
      - alert: RaftlogNotScraped
        expr: absent(raftlog_has_leader{job="{{ name }}"})
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "No node of the job {{ name }} can be scraped. All are down, or the job's name or METRICS_TOKEN is wrong."}
      - alert: RaftlogNoLeader
        expr: max by (job) (raftlog_has_leader{job="{{ name }}"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "The cluster has no leader, so queries fail. Run `raft status`."}
      - alert: RaftlogCannotCommit
        expr: raftlog_commit_failure{job="{{ name }}"} == 1
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "{% verbatim %}{{ $labels.instance }} cannot commit on the primary, {{ $labels.primary }} ({{ $labels.cause }}). Run `raft status`.{% endverbatim %}"}
      - alert: RaftlogPrimaryAbandoned
        expr: max by (job, peer) (raftlog_condition{job="{{ name }}", condition="cannot_be_primary"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}The primary has moved away from {{ $labels.peer }}, because commits on its server fail. Run `raft status`.{% endverbatim %}"}
      - alert: RaftlogVoterDown
        expr: max by (job) (raftlog_voters_up{job="{{ name }}"}) < max by (job) (raftlog_voters{job="{{ name }}"})
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}Only {{ $value }} voters are up. Run `raft status`.{% endverbatim %}"}
      - alert: RaftlogNodeUnhealthy
        expr: raftlog_healthy{job="{{ name }}"} == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}{{ $labels.instance }} reports a problem. Run `raft status`.{% endverbatim %}"}
      - alert: RaftlogNodeBehind
        expr: raftlog_apply_backlog{job="{{ name }}"} > 1000
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}{{ $labels.instance }} has {{ $value }} entries to apply. Run `raft threads` there.{% endverbatim %}"}
      - alert: RaftlogTemporaryLearnersBehind
        expr: max by (job) (raftlog_temporary_learners{job="{{ name }}", state="catching_up"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}{{ $value }} temporary learners have not caught up. Run `raft members`.{% endverbatim %}"}
      - alert: RaftlogJobOverdue
        expr: raftlog_overdue_jobs{job="{{ name }}"} > 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}A background job on {{ $labels.instance }}, such as archiving, is stuck. Run `raft status`.{% endverbatim %}"}
      - alert: RaftlogScheduledCallsFailed
        expr: max by (job) (raftlog_failed_scheduled_calls{job="{{ name }}"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}{{ $value }} scheduled calls have failed, and will not be retried. Run `raft scheduled`.{% endverbatim %}"}
      - alert: RaftlogScheduledCallsOverdue
        expr: max by (job) (raftlog_overdue_scheduled_calls{job="{{ name }}"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}{{ $value }} scheduled calls are late. Run `raft scheduled` and `raft activity`.{% endverbatim %}"}
      - alert: RaftlogTasksNeedAttention
        expr: max by (job, condition) (raftlog_condition{job="{{ name }}", condition=~"tasks_.+"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}Tasks have failed for good, or no worker takes them ({{ $labels.condition }}). Run `raft tasks`.{% endverbatim %}"}
      - alert: RaftlogScheduleNotSucceeding
        # Compares with the time of the scrape, because a frequent schedule falls due again before the next one.
        expr: max by (job, command) (timestamp(raftlog_schedule_due_timestamp_seconds{job="{{ name }}"}) - raftlog_schedule_due_timestamp_seconds{job="{{ name }}"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}The periodic command {{ $labels.command }} has not succeeded since it was due. Run `raft scheduled`.{% endverbatim %}"}
      - alert: RaftlogLongCallQueue
        expr: max by (job) (avg_over_time(raftlog_call_queue_wait_seconds{job="{{ name }}"}[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}Calls of commands wait {{ $value | humanizeDuration }} for the worker. Run `raft activity`.{% endverbatim %}"}
      - alert: RaftlogFrequentElections
        expr: max by (job) (increase(raftlog_leader_changes_total{job="{{ name }}"}[15m])) > 6
        labels: {severity: warning}
        annotations: {summary: "The leader changes often. Check the network, the disks and the load of the hosts."}
      - alert: RaftlogDiskNearlyFull
        expr: raftlog_disk_free_bytes{job="{{ name }}"} < 2e9
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}{{ $labels.instance }} has only {{ $value | humanize }}B of free disk space.{% endverbatim %}"}
      - alert: RaftlogStillDrained
        expr: raftlog_drained{job="{{ name }}"} == 1
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}{{ $labels.instance }} has been drained for an hour. Run `raft drain --undo` there.{% endverbatim %}"}
      - alert: RaftlogCertificateExpires
        expr: raftlog_certificate_expiry_timestamp_seconds{job="{{ name }}"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "{% verbatim %}The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days.{% endverbatim %}"}
      - alert: RaftlogBackupTooOld
        expr: time() - max by (job) (raftlog_last_backup_timestamp_seconds{job="{{ name }}"}) > {{ max_backup_age }}
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A backup is overdue. Run `raft backup --list`, and read the leader's log."}
