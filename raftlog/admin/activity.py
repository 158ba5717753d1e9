"""The "Activity" page: what `raft activity` shows."""

from typing import Any, Final

from django.http import HttpRequest, HttpResponseBase
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from raftlog.admin.elections import moment
from raftlog.admin.pages import TIMEOUT, render
from raftlog.client.waits import WaitEvent
from raftlog.conf import current_settings
from raftlog.operations.status.activity import ClusterActivity, collect_activity
from raftlog.operations.status.without_node import runs_without_node

WAITS_FOR: Final[dict[WaitEvent | None, Any]] = {
    WaitEvent.READ_INDEX: gettext_lazy("the leader to confirm a read"),
    WaitEvent.NODE: gettext_lazy("its host's node"),
    WaitEvent.LEADER: gettext_lazy("a leader"),
    WaitEvent.KEYS: gettext_lazy("primary keys"),
    WaitEvent.LOCK: gettext_lazy("a lock"),
    WaitEvent.QUEUE: gettext_lazy("earlier calls of its command"),
    WaitEvent.COMMIT: gettext_lazy("a commit"),
    WaitEvent.APPLY: gettext_lazy("its host to catch up"),
    WaitEvent.PRIMARY: gettext_lazy("the primary"),
    WaitEvent.HOOKS: gettext_lazy("a command's hooks"),
}


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    settings = current_settings()
    if runs_without_node(settings):
        text = _("This host is the only member, so no request waits for another host.")
        return render(request, "activity", context | {"summary": text})
    activity = collect_activity(settings, TIMEOUT)
    lists = [  # the title, the activities, and whether they are waits
        (_("Waiting"), activity.waiting, True),
        (_("Holding locks"), activity.holding, False),
        (_("Running commands"), activity.commands, False),
        (_("Slowest recent waits"), activity.slowest, True),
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
        return _("No request is waiting, and no slow wait was recorded in the last 15 minutes.")
    longest = waits[0]
    facts = {"count": len(waits), "seconds": f"{longest.seconds:.1f}", "what": WAITS_FOR[longest.event]}
    if not activity.waiting:
        return _("No request is waiting; the longest recent wait was %(seconds)s s, for %(what)s.") % facts
    text = ngettext(
        "%(count)d request has been waiting %(seconds)s s for %(what)s.",
        "%(count)d requests are waiting, the longest of them %(seconds)s s for %(what)s.",
        len(waits),
    )
    return text % facts
