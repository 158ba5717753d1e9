"""The "Activity" page: what `raft activity` shows."""

from typing import Any, Final

from django.http import HttpRequest, HttpResponseBase

from raftlog.admin.elections import moment
from raftlog.admin.pages import TIMEOUT, render
from raftlog.client.waits import WaitEvent
from raftlog.conf import current_settings
from raftlog.operations.status.activity import ClusterActivity, collect_activity
from raftlog.operations.status.without_node import runs_without_node

WAITS_FOR: Final[dict[WaitEvent | None, str]] = {
    WaitEvent.READ_INDEX: "the leader to confirm a read",
    WaitEvent.NODE: "its host's node",
    WaitEvent.LEADER: "a leader",
    WaitEvent.KEYS: "primary keys",
    WaitEvent.LOCK: "a lock",
    WaitEvent.QUEUE: "earlier calls of its command",
    WaitEvent.COMMIT: "a commit",
    WaitEvent.APPLY: "its host to catch up",
    WaitEvent.PRIMARY: "the primary",
    WaitEvent.HOOKS: "a command's hooks",
}


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    settings = current_settings()
    if runs_without_node(settings):
        text = "This host is the only member, so no request waits for another host."
        return render(request, "activity", context | {"summary": text})
    activity = collect_activity(settings, TIMEOUT)
    lists = [  # the title, the activities, and whether they are waits
        ("Waiting", activity.waiting, True),
        ("Holding locks", activity.holding, False),
        ("Running commands", activity.commands, False),
        ("Slowest recent waits", activity.slowest, True),
    ]
    sections = [
        (title, [(each, moment(each.began_at), WAITS_FOR.get(each.event)) for each in activities], are_waits)
        for title, activities, are_waits in lists
        if activities
    ]
    context |= {"summary": summary(activity), "delays": activity.delays.values(), "sections": sections}
    return render(request, "activity", context)


def summary(activity: ClusterActivity) -> str:
    """Say in one sentence whether requests are waiting, or have recently had to."""
    waits = activity.waiting or activity.slowest
    if not waits:
        return "No request is waiting, and no slow wait was recorded in the last 15 minutes."
    longest = waits[0]
    wait = f"{longest.seconds:.1f} s"
    what = WAITS_FOR[longest.event]
    if not activity.waiting:
        return f"No request is waiting; the longest recent wait was {wait}, for {what}."
    if len(waits) == 1:
        return f"1 request has been waiting {wait} for {what}."
    return f"{len(waits):,} requests are waiting, the longest of them {wait} for {what}."
