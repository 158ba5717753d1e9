"""Links each condition under "Needs attention" to the page on which it can be examined or fixed.

The links are relative to the Cluster page, because live updates are rendered without a request, and so without knowing
the admin site or the URL prefix.
"""

from typing import Any, Final, NamedTuple

from django.utils.translation import gettext_lazy as _

from raftlog.operations.status.sections import Found
from raftlog.raft.server.problems import WarningCode


class PageLink(NamedTuple):
    """A link, which is shown only to those who may follow it."""

    url: str
    label: Any  # a lazily translated string
    permission: str = ""  # empty if the standalone dashboard has the page too


MEMBERS: Final = PageLink("members/", _("View the members"))
ELECTIONS: Final = PageLink("elections/", _("View the elections"))
ACTIVITY: Final = PageLink("activity/", _("View the activity"), "view_log")
LOG: Final = PageLink("log/?kind=all", _("View the log"), "view_log")
CONSISTENCY: Final = PageLink("consistency/", _("Compare the databases"), "view_cluster")
FAILED_CALLS: Final = PageLink("../scheduledcall/?state=failed", _("View the failed calls"), "view_scheduledcall")
RETRYING_CALLS: Final = PageLink("../scheduledcall/?state=retrying", _("View these calls"), "view_scheduledcall")
OVERDUE_CALLS: Final = PageLink("../scheduledcall/?state=overdue", _("View the overdue calls"), "view_scheduledcall")
SCHEDULES: Final = PageLink("../schedule/", _("View the schedules"), "view_schedule")

BY_CONDITION: Final = {
    "election": ELECTIONS,
    "frequent_elections": ELECTIONS,
    "write_lock_held": ACTIVITY,
    "apply_fails": LOG,
    "entry_held": LOG,
    "unknown_entry": LOG,
    "time_ahead": LOG,
    "diverged": CONSISTENCY,
    "all_diverged": CONSISTENCY,
    "mixed_releases": CONSISTENCY,
    WarningCode.FAILED_CALLS: FAILED_CALLS,
    WarningCode.RETRYING_CALLS: RETRYING_CALLS,
    WarningCode.OVERDUE_CALLS: OVERDUE_CALLS,
    WarningCode.SCHEDULE_SUSPENDED: SCHEDULES,
    WarningCode.SCHEDULE_HELD_BACK: SCHEDULES,
    WarningCode.SLOW_COMMAND: ACTIVITY,
    WarningCode.MAY_DIFFER: CONSISTENCY,
    WarningCode.DATABASES_DIFFER: CONSISTENCY,
    WarningCode.FAILED_ENTRY: LOG,
}


def link_for(condition: Found) -> PageLink:
    return BY_CONDITION.get(condition.name, MEMBERS)
