"""Links each condition under "Needs attention" to the page on which it can be examined or fixed.

The links are relative to the Cluster page, because live updates are rendered without a request, and so without knowing
the admin site or the URL prefix.
"""

from typing import Final, NamedTuple

from raftlog.operations.status.conditions import Page
from raftlog.operations.status.extensions import declaration_of
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found


class PageLink(NamedTuple):
    """A link, which is shown only to those who may follow it."""

    url: str
    label: str
    permission: str = ""  # empty if the standalone dashboard has the page too


LINKS: Final = {
    Page.MEMBERS: PageLink("members/", "View the members"),
    Page.ELECTIONS: PageLink("elections/", "View the elections"),
    Page.ACTIVITY: PageLink("activity/", "View the activity", "view_log"),
    Page.LOG: PageLink("log/?kind=all", "View the log", "view_log"),
    Page.CONSISTENCY: PageLink("consistency/", "Compare the databases", "view_cluster"),
    Page.FAILED_CALLS: PageLink("../scheduledcall/?state=failed", "View the failed calls", "view_scheduledcall"),
    Page.RETRYING_CALLS: PageLink("../scheduledcall/?state=retrying", "View these calls", "view_scheduledcall"),
    Page.OVERDUE_CALLS: PageLink("../scheduledcall/?state=overdue", "View the overdue calls", "view_scheduledcall"),
    Page.SCHEDULES: PageLink("../schedule/", "View the schedules", "view_schedule"),
}


def link_for(condition: Found, report: ClusterReport) -> PageLink:
    return LINKS[declaration_of(condition.name, report).page]
