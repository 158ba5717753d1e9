"""The report of a cluster with made-up statuses."""

from tests.operations.status.reports import report_of, settings, status

NO_LEADER = {"role": "follower", "leader_id": ""}


def cluster(**changes):
    """The report of a, b and c, of which b leads. Each change is an error, or fields of that node's status."""
    answers = {}
    for node_id in "abc":
        change = changes.get(node_id, {})
        usual = {"uptime": 1000, "role": "leader" if node_id == "b" else "follower"}
        answers[node_id] = change if isinstance(change, Exception) else status(node_id, **usual | change)
    return report_of(settings(), **answers)
