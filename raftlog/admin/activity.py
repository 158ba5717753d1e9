"""The "Activity" page: what `raft activity` shows."""

from __future__ import annotations

from typing import Any

from django.http import HttpRequest, HttpResponseBase
from django.utils.translation import gettext as _

from raftlog.admin.elections import moment
from raftlog.admin.pages import TIMEOUT, render
from raftlog.conf import load_settings
from raftlog.operations.status.activity import collect_activity


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    activity = collect_activity(load_settings(), TIMEOUT)
    lists = [  # the title, the activities, and whether they are waits
        (_("Waiting"), activity.waiting, True),
        (_("Holding locks"), activity.holding, False),
        (_("Running commands"), activity.commands, False),
        (_("Slowest recent waits"), activity.slowest, True),
    ]
    sections = [
        (title, [(each, moment(each.began_at)) for each in activities], are_waits)
        for title, activities, are_waits in lists
    ]
    return render(request, "activity", context | {"delays": activity.delays.values(), "sections": sections})
