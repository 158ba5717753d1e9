"""Links each condition under "Needs attention" to the page on which it can be examined or fixed.

The links are relative to the Cluster page, because live updates are rendered without a request, and so without knowing
the admin site or the URL prefix.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from django.utils.translation import gettext_lazy as _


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

BY_CONDITION: Final = {
    "election": ELECTIONS,
    "write_lock_held": ACTIVITY,
    "apply_fails": LOG,
    "unknown_entry": LOG,
    "time_ahead": LOG,
    "diverged": CONSISTENCY,
    "all_diverged": CONSISTENCY,
    "mixed_releases": CONSISTENCY,
}
# A node reports its warnings as text, so they share one condition.
BY_WARNING: Final = {
    r"scheduled calls? ha(s|ve) failed": FAILED_CALLS,
    r"^the command ": ACTIVITY,
    r"scheduled calls? (is|are) being retried": RETRYING_CALLS,
    r"scheduled calls? (is|are) overdue": OVERDUE_CALLS,
    r"MEDIA_ROOT": MEMBERS,  # the Consistency page compares rows, not files
    r"\bdiffer|diverged|outside the log": CONSISTENCY,
    r"^entry \d|writes may be lost": LOG,
}


def link_for(condition: Mapping[str, Any]) -> PageLink:
    if condition["name"] == "warning":
        for pattern, link in BY_WARNING.items():
            if re.search(pattern, condition["text"]):
                return link
    return BY_CONDITION.get(condition["name"], MEMBERS)
