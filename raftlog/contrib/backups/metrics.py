"""The Prometheus metric of backups (parts.py)."""

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from raftlog.contrib.backups.report import backup_status
from raftlog.operations.status.report import NodeStatus


def metrics(status: NodeStatus) -> Iterator[Metric]:
    if backup := backup_status(status).last_backup:
        text = "Unix time of the newest backup in BACKUP_STORAGE, or 0 if none has been found."
        yield GaugeMetricFamily("raftlog_last_backup_timestamp_seconds", text, backup.made_at)
