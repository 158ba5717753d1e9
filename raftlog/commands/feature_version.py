"""Tells a command's code whether every host supports a feature (rule: feature version)."""

from django.db import connections

from raftlog.apply import features
from raftlog.apply.metadata.tables import AppliedIndex
from raftlog.apply.port import BackendPort
from raftlog.client.node_log import log_for


def cluster_has(alias: str, version: int) -> bool:
    if not isinstance(connections[alias], BackendPort) or log_for(alias).is_inline:
        return True  # a test, which has no other host
    # Every entry changes this row. Querying the row without a WHERE clause keeps the row out of the read set.
    current = AppliedIndex.objects.using(alias).order_by("-applied_index")  # see applied.CURRENT_ROW
    return (current.values_list("feature_version", flat=True).first() or features.FIRST) >= version
