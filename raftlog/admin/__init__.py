"""The cluster's pages in Django's admin, one module each: Cluster, Members, Log, Elections, Sessions, Consistency.

The pages query this host's node and the other nodes directly, so they work in any process on any host, and they report
any node that does not respond. JavaScript is only needed for live updates (live.py).
"""

from django.apps import apps

# These need the admin app, which a project with only the standalone dashboard lacks.
lazy from django.contrib import admin
lazy from django.contrib.admin import AdminSite

lazy from raftlog.admin.scheduled import ScheduledCallAdmin
lazy from raftlog.admin.schedules import ScheduleAdmin
lazy from raftlog.admin.site import ClusterAdmin
lazy from raftlog.apply.metadata.tables import Schedule, ScheduledCall
lazy from raftlog.models import Cluster

__all__ = ["register"]


def register(site: AdminSite) -> None:
    """Add raftlog's pages to a custom admin site, whose `has_permission()` then guards them.

    The default site has them already, so calling this for it changes nothing.
    """
    for model, model_admin in [(Cluster, ClusterAdmin), (Schedule, ScheduleAdmin), (ScheduledCall, ScheduledCallAdmin)]:
        if not site.is_registered(model):
            site.register(model, model_admin)


if apps.is_installed("django.contrib.admin"):  # otherwise only the standalone dashboard is available (links.py)
    register(admin.site)
