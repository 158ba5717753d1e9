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
    titles = [_("Waiting"), _("Holding locks"), _("Slowest recent waits")]
    sections = [
        (title, [(each, moment(each.began_at)) for each in activities], activities is not activity.holding)
        for title, activities in zip(titles, [activity.waiting, activity.holding, activity.slowest], strict=True)
    ]
    return render(request, "activity", context | {"delays": activity.delays.values(), "sections": sections})
